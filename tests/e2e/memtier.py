"""memtier_benchmark, on request: `cargo xtask e2e tests/e2e/memtier.py`.

Neither Debian 12 nor conda-forge packages the program, so no run includes this file.
"""

import re

import pytest

import test_programs

nodes = test_programs.nodes
plain = test_programs.plain


@pytest.mark.parametrize("options", [[], ["--cluster-mode"], ["--protocol", "resp3"]])
def test_memtier_benchmark_finishes(nodes, plain, options):
    host, port = (nodes.nodes[1].redis_cluster if "--cluster-mode" in options else plain).rsplit(":", 1)
    size = ["-n", "200", "-c", "2", "-t", "1"]
    output = test_programs.run("memtier_benchmark", "-s", host, "-p", port, *size, "--hide-histogram", *options)
    assert re.search(r"^Totals +[1-9]", output, re.MULTILINE), output
