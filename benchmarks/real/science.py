"""A small analysis: a table of four scans, a fit of each, and a line through the peaks. `python science.py` runs it."""

import numpy as np
import pandas as pd
from scipy.optimize import curve_fit
from sklearn.linear_model import LinearRegression

PARTS = range(4)
_ROWS = 2000
"""Of each part."""


def peak(x, height, centre, width):
    return height * np.exp(-(((x - centre) / width) ** 2) / 2)


def table(seed):
    """Peaks that move by 0.5 from one part to the next, with noise."""
    random = np.random.default_rng(seed)
    rows = pd.DataFrame({"part": np.repeat(PARTS, _ROWS), "x": random.uniform(-5, 5, _ROWS * len(PARTS))})
    rows["y"] = peak(rows["x"], 3, rows["part"] / 2, 1) + random.normal(0, 0.05, len(rows))
    return rows.sort_values(["part", "x"], ignore_index=True)


def fit(part, rows):
    scan = rows[rows["part"] == part]
    (height, centre, width), _ = curve_fit(peak, scan["x"].to_numpy(), scan["y"].to_numpy(), p0=(1, 0, 2))
    return {"part": part, "height": height, "centre": centre, "width": width}


def summary(fits):
    """How far the peak moves from one part to the next."""
    found = pd.DataFrame(list(fits))
    return float(LinearRegression().fit(found[["part"]], found["centre"]).coef_[0])


def plainly(seed):
    rows = table(seed)
    return summary([fit(part, rows) for part in PARTS])


if __name__ == "__main__":
    print(f"slope {plainly(0):.2f}")
