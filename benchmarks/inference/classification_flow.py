"""`meshflow run classification_flow.py source=FOLDER output=OUTPUT`"""

import classification

from meshflow import task, workflow


@workflow
def labels(source: str, output: str):
    paths = classification.find(source)
    images = task(classification.decode, batch_size=classification.BATCH_SIZE).map(paths)
    found = task(classification.classify, batch_size=classification.BATCH_SIZE).map(images)
    task(classification.save)(paths, found, output)
