"""How long tests wait for what must happen."""

import os

PATIENCE_S = 120.0
"""Nothing waits for this to pass, so it leaves the slowest machine its time."""

HANG_S = 3 * PATIENCE_S
"""A test that takes longer fails, and shows where each thread is. Otherwise it would keep the whole suite waiting."""

IS_LONG = bool(os.environ.get("MESHFLOW_LONG"))
IS_STRESS = IS_LONG or bool(os.environ.get("MESHFLOW_STRESS"))


def promised(seconds: float) -> float:
    """How long something may take that is promised within `seconds`. How busy the machine is may fail no test, so only
    `MESHFLOW_LONG=1`, for which one gives it a quiet one, holds real processes to that."""
    return seconds if IS_LONG else PATIENCE_S
