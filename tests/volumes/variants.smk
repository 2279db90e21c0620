# The example `variants` for Snakemake, with the same commands and files:
#     snakemake -s variants.smk --cores 2 --config quality=30
import pandas as pd

sheet = pd.read_csv("samples.csv", dtype=str)


def pair(wildcards):
    samples = sheet[sheet.patient == wildcards.patient].groupby("kind")["sample"].first()
    return expand("merged/{sample}.bam", sample=samples[["tumour", "normal"]])


rule all:
    input:
        expand("somatic/{patient}.vcf", patient=sheet.patient.unique()),


rule index:
    input:
        "genome.fa",
    output:
        directory("index"),
    shell:
        "mkdir index; cp genome.fa index; bwa index index/genome.fa; samtools faidx index/genome.fa"


rule align:
    input:
        "reads/{sample}.{lane}.fq.gz",
        "index",
    output:
        temp("lanes/{sample}.{lane}.bam"),
    log:
        "logs/{sample}.{lane}.txt",
    shell:
        r'(zcat {input[0]} | bwa mem -R "@RG\tID:{wildcards.sample}.{wildcards.lane}\tSM:{wildcards.sample}" '
        "index/genome.fa - | samtools sort -o {output}) 2> {log}"


rule merge:
    input:
        expand("lanes/{row.sample}.{row.lane}.bam", row=lookup(query="sample == '{sample}'", within=sheet)),
    output:
        multiext("merged/{sample}", ".bam", ".bam.bai"),
    shell:
        "samtools merge -p {output[0]} {input}; samtools index {output[0]}"


rule call:
    input:
        "index",
        bams=pair,
    output:
        temp("parts/{patient}.{contig}.vcf"),
    params:
        quality=config.get("quality", 20),
    shell:
        """bcftools mpileup -f index/genome.fa -r {wildcards.contig} {input.bams} | bcftools call -mv |
        bcftools view -i 'QUAL>={params.quality} && GT[0]="alt" && GT[1]="ref"' -o {output}"""


rule gather:
    input:
        expand("parts/{{patient}}.{contig}.vcf", contig=["chr1", "chr2"]),
    output:
        "somatic/{patient}.vcf",
    shell:
        "bcftools concat -o {output} {input}"
