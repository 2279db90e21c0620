"""The workflows of the experiments. Their required results are in `plans.py`."""
