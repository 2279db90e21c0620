"""Writes a small genome, reads of the named patients, and a sheet of all reads, for the example `variants`.

    python simulate_reads.py A B C

A patient differs from the genome at two places of each contig. Half of the tumour's reads have two more, and these are
printed. The same name always gives the same reads. The files are in the current folder.
"""

import argparse
import gzip
import random
from pathlib import Path

LENGTH, READ_LENGTH, READ_COUNT = 2000, 100, 800

parser = argparse.ArgumentParser()
parser.add_argument("patients", nargs="*")
parser.add_argument("--lanes", type=int, default=2, help="of each tumour; normal tissue has one")
options = parser.parse_args()


def write_lane(name: str, contigs: list[str]) -> None:
    chance, text = random.Random(name), ""
    for number in range(READ_COUNT):
        start = chance.randrange(LENGTH - READ_LENGTH)
        read = chance.choice(contigs)[start : start + READ_LENGTH]
        text += f"@{name}.{number}\n{read}\n+\n{'I' * READ_LENGTH}\n"
    Path(f"reads/{name}.fq.gz").write_bytes(gzip.compress(text.encode(), mtime=0))


def mutated(bases: str, places: list[int]) -> str:
    for place in places:
        bases = bases[:place] + {"A": "G", "C": "T", "G": "A", "T": "C"}[bases[place]] + bases[place + 1 :]
    return bases


genome = {contig: "".join(random.Random(contig).choices("ACGT", k=LENGTH)) for contig in ("chr1", "chr2")}
Path("genome.fa").write_text("".join(f">{contig}\n{bases}\n" for contig, bases in genome.items()))
Path("reads").mkdir(exist_ok=True)

for patient in options.patients:
    normal, tumour = [], []
    for contig, bases in genome.items():
        places = random.Random(patient + contig).sample(range(2 * READ_LENGTH, LENGTH - 2 * READ_LENGTH), 4)
        normal.append(mutated(bases, places[:2]))
        tumour.append(mutated(bases, places))
        for place in sorted(places[2:]):
            print(f"{patient} has {tumour[-1][place]} at {contig}:{place + 1}")
    write_lane(f"{patient}-normal.1", normal)
    for lane in range(1, options.lanes + 1):
        write_lane(f"{patient}-tumour.{lane}", normal + tumour)

sheet = "patient,kind,sample,lane\n"
for file in sorted(Path("reads").glob("*-*.*.fq.gz")):
    sample, number = file.name.removesuffix(".fq.gz").rsplit(".", 1)
    patient, kind = sample.rsplit("-", 1)
    sheet += f"{patient},{kind},{sample},{number}\n"
Path("samples.csv").write_text(sheet)
