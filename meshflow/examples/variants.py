"""Somatic variants of patients, with bwa, samtools and bcftools

samples.csv has a row for each lane. The lanes of a sample are merged, and each tumour is compared with its normal
tissue, contig by contig. A second run only repeats what has changed. The files are in the current folder.

    python examples/programs/simulate_reads.py A B C
    meshflow run variants quality=30

    read_rows, index -> align -> group -> merge -> where, join, cross -> call -> group -> gather
"""

from pathlib import Path

from meshflow import ShellTask, Volume, read_rows, temp, workflow

index = ShellTask(
    "index",
    "cp genome.fa index; bwa index index/genome.fa; samtools faidx index/genome.fa",
    inputs=["genome.fa"],
    outputs=["index/"],
)
align = ShellTask(
    "align",
    r'zcat $reads | bwa mem -R "@RG\tID:$sample.$lane\tSM:$sample" index/genome.fa - | samtools sort -o $bam',
    inputs={"reads": "reads/$sample.$lane.fq.gz", "index": "index/"},
    outputs={"bam": temp("lanes/$sample.$lane.bam")},
    log="logs/$sample.$lane.txt",
)
merge = ShellTask(
    "merge",
    "samtools merge -p $merged $bam; samtools index $merged",
    inputs=["$bam"],
    outputs={"merged": "merged/$sample.bam", "bai": "merged/$sample.bam.bai"},
)
call = ShellTask(
    "call",
    """bcftools mpileup -f index/genome.fa -r $contig $tumour_merged $normal_merged | bcftools call -mv |
    bcftools view -i 'QUAL>=$quality && GT[0]="alt" && GT[1]="ref"' -o $part""",
    inputs=["index/", "$tumour_merged", "$tumour_bai", "$normal_merged", "$normal_bai"],
    outputs={"part": temp("parts/$patient.$contig.vcf")},
)
gather = ShellTask("gather", "bcftools concat -o $vcf $part", inputs=["$part"], outputs={"vcf": "somatic/$patient.vcf"})


@workflow(volume=Volume("lab", str(Path.cwd())), cache=True, strict=True)
def variants(quality: int = 20) -> None:
    lanes = align.map(read_rows("samples.csv"), genome=index())
    samples = merge.map(lanes.group("sample"))
    pairs = samples.where(kind="tumour").join(samples.where(kind="normal"), on="patient", names=("tumour", "normal"))
    parts = call.map(pairs.cross(contig=["chr1", "chr2"]), quality=quality)
    gather.map(parts.group("patient"))
