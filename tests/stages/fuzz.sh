# shellcheck shell=bash
# each fuzz target for a short time

count() { git ls-files tests/fuzz/src/targets | wc -l; }

run() { check "fuzz targets" tests/fuzz/run 20; }
