#!/bin/sh
# Adds coverage counters to the crates that are fuzzed. Cargo calls this in place of rustc for the crates of this workspace
# (RUSTC_WORKSPACE_WRAPPER), so all other crates are shared with the ordinary build. See docs/contributing/testing.md.
set -eu

case " $* " in
*" --crate-name skep_api "* | *" --crate-name skep_dns "* | *" --crate-name skep_failover "* | \
    *" --crate-name skep_gateway "* | *" --crate-name skep_manager "* | *" --crate-name skep_model "* | \
    *" --crate-name skep_orchestrator "* | *" --crate-name skep_routing "* | *" --crate-name skep_storage "* | \
    *" --crate-name skep_template "*)
    set -- "$@" -Cpasses=sancov-module -Cllvm-args=-sanitizer-coverage-level=3 -Cllvm-args=-sanitizer-coverage-inline-8bit-counters
    ;;
esac

# Counters announce themselves to a function in src/coverage.rs. Programs without that crate get an empty function in its place.
case " $* " in
*" --test "* | *" --crate-type bin "*)
    stub=$(mktemp --suffix=.o)
    trap 'rm -f "$stub"' EXIT
    echo '__attribute__((weak)) void __sanitizer_cov_8bit_counters_init(void) {}' | cc -x c -c -o "$stub" -
    "$@" "-Clink-arg=$stub"
    ;;
*) exec "$@" ;;
esac
