"""Counts the open descriptors of the test process, to find leaks."""

import gc
import os


def descriptor_count():
    return len(os.listdir("/proc/self/fd"))


def baseline_descriptor_count():
    """The count before the code under test runs. The garbage of earlier tests holds files, which a collection would
    close in between. Later counts collect nothing, so that a leak stays visible."""
    gc.collect()
    return descriptor_count()
