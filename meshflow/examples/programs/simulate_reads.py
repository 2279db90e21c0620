"""Writes a small genome, and reads of the named samples, into the current folder. They are for the example `variants`.

    python simulate_reads.py A B C

Each sample differs from the genome at five places. The same name always gives the same reads.
"""

import gzip
import random
import sys
from pathlib import Path

LENGTH, READ_LENGTH, READ_COUNT = 5000, 100, 1000

genome = random.Random("genome").choices("ACGT", k=LENGTH)
Path("genome.fa").write_text(f">chr1\n{''.join(genome)}\n")
Path("reads").mkdir(exist_ok=True)

for sample in sys.argv[1:]:
    chance, bases = random.Random(sample), genome.copy()
    for place in sorted(chance.sample(range(READ_LENGTH, LENGTH - READ_LENGTH), 5)):
        bases[place] = chance.choice([base for base in "ACGT" if base != bases[place]])
        print(f"{sample} has {bases[place]} at {place + 1}")
    starts = [chance.randrange(LENGTH - READ_LENGTH) for _ in range(READ_COUNT)]
    reads = ["".join(bases[start : start + READ_LENGTH]) for start in starts]
    text = "".join(f"@read{number}\n{read}\n+\n{'I' * READ_LENGTH}\n" for number, read in enumerate(reads))
    Path(f"reads/{sample}.fq.gz").write_bytes(gzip.compress(text.encode(), mtime=0))
