"""`meshflow doctor`. `checkup.py` collects what the inspectors of the hosts see, and `core/findings.py` judges it."""
