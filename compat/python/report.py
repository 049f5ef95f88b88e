"""Reporting for the Python test programs: one line per feature, "feature ok|FAIL|none detail"."""

import os
import traceback


def name(of):
    """Return a name for a database object that is unique to this copy of this program."""
    return os.environ.get("COMPAT_NAME", "compat") + "_" + of


def feature(what, attempt):
    """Run a feature test and print its result line. attempt must return the same on every run."""
    try:
        print(what, "ok", attempt(), flush=True)
    except Exception as e:
        where = traceback.extract_tb(e.__traceback__)[-1]
        text = " ".join(f"{type(e).__name__}: {e} ({where.name}: {where.line})".split())
        print(what, "FAIL", text, flush=True)


def equal(seen, wanted):
    if seen != wanted:
        raise AssertionError(f"{seen!r} instead of {wanted!r}")
