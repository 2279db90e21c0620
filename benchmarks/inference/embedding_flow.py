"""`meshflow run embedding_flow.py source=TEXTS output=OUTPUT`"""

import embedding

from meshflow import task, workflow


@workflow
def embeddings(source: str, output: str):
    vectors = task(embedding.embed, batch_size=embedding.BATCH_SIZE).map(embedding.read(source))
    task(embedding.save)(vectors, output)
