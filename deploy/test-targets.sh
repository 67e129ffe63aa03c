# Finds out what must be built for some tests. deploy/test sources this file.
# shellcheck shell=bash disable=SC2034

# The package `cairn` has no tests, and its programs have the same names as those of the other packages.
WORKSPACE=(--workspace --exclude cairn)
# With these packages, any selection resolves the features of the whole workspace, so that no dependency is compiled
# again. They have no library, and so add nothing to build.
SAME_FEATURES=(--package=cairn-{in-process,linked,models})

# name_in_filter FILTER prints NAME for test(NAME), test(=NAME) and test(/^NAME/), and nothing for other filters.
name_in_filter() { sed -znE 's#^test\([=~/^]*([[:alnum:]_:]+)[$/]*\)$#\1#p' < <(printf %s "$1"); }

# may_contain DIRECTORY NAME succeeds if the sources have tests, and define every module and function of NAME.
may_contain() {
    local word
    grep -rqE '#\[(tokio::)?test' "$1" || return 1
    for word in ${2//:/ }; do
        case $2 in
        *"$word:"*) grep -rqE "mod \w*$word\b" "$1" || return 1 ;;
        *) grep -rqE "(mod|fn) \w*$word" "$1" || return 1 ;;
        esac
    done
}

# targets_for PACKAGE NAME… prints Cargo's options for the test executables that may have a test with one of the names.
# An empty package or name matches all.
targets_for() {
    local manifest package root name target names=("${@:2}")
    for manifest in */Cargo.toml */*/Cargo.toml; do
        package=$(sed -n '0,/^name = /s/^name = "\(.*\)"/\1/p' "$manifest")
        [[ -z $1 || $1 == "$package" ]] || continue
        for root in "${manifest%/*}"/{src/lib.rs,tests/main.rs,tests/*/main.rs}; do
            [ -e "$root" ] || continue
            case $root in
            */lib.rs) target=--lib ;;
            */tests/main.rs) target=--test=$(sed -n '/^\[\[test\]\]/,$s/^name = "\(.*\)"/\1/p' "$manifest") ;;
            *) target=--test=$(basename "${root%/*}") ;;
            esac
            for name in "${names[@]:-}"; do
                if may_contain "${root%/*}" "$name"; then printf '%s\n' "--package=$package" "$target"; fi
            done
        done
    done | sort -u
}

# needs_rocksdb OPTION… succeeds if the executables of targets_for link RocksDB, or start programs that do.
needs_rocksdb() {
    local packages
    mapfile -t packages < <(printf '%s\n' "$@" | grep -e ^--package=)
    printf '%s\n' "$@" | grep -qxE -e "--test=($MOUNTED_EXECUTABLES)" ||
        grep -q ^librocksdb-sys <<<"$(in_copy cargo tree --locked --prefix none "${packages[@]}")"
}

# programs_for NAMES prints the programs that mounted tests start. NAMES has a line for each test.
programs_for() {
    printf '%s\n' cairn-meta cairn-chunk cairn-mount cairnctl
    local all='released|kubernetes|program_version|exit_status'
    if grep -qE "^(s3|disk_cache::sharing|rolling_upgrade|$all)::" <<<"$1"; then echo cairn-s3; fi
    if grep -qE "^(csi|$all)::" <<<"$1"; then echo cairn-csi; fi
}
