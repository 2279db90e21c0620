"""Variants in sequenced samples, with bwa, samtools and bcftools

find_files gives a row for each sample. index prepares the genome, align and index_bam run for each sample, and call
merges all of them. A second run only repeats what has changed. The files are in the current folder.

    python examples/programs/simulate_reads.py A B C
    meshflow run variants quality=30

    find_files, index -> align -> index_bam -> call
"""

from pathlib import Path

from meshflow import ShellTask, Volume, find_files, workflow

index = ShellTask("index", "bwa index -p index/genome genome.fa", inputs=["genome.fa"], outputs=["index/"])
align = ShellTask(
    "align",
    r'zcat $reads | bwa mem -t $cpus -R "@RG\tID:$sample\tSM:$sample" index/genome - | samtools sort -o $bam',
    inputs={"reads": "reads/$sample.fq.gz", "index": "index/"},
    outputs={"bam": "aligned/$sample.bam"},
    log="logs/$sample.txt",
)
index_bam = ShellTask("index_bam", "samtools index $bam", inputs=["$bam"], outputs=["aligned/$sample.bam.bai"])
call = ShellTask(
    "call",
    "bcftools mpileup -f genome.fa $bam | bcftools call -mv | bcftools view -e 'QUAL<$quality' -o $calls",
    inputs=["genome.fa", "aligned/*.bam*"],
    outputs={"calls": "calls.vcf"},
)


@workflow(volume=Volume("lab", str(Path.cwd())), cache=True)
def variants(quality: int = 20) -> None:
    call(index_bam.map(align.map(find_files("reads/$sample.fq.gz"), genome=index())), quality=quality)
