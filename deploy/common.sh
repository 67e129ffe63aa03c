# Functions that the scripts in this directory share: checks, packages, steps and the build. Source this file.
# shellcheck shell=bash

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# All build output goes to this directory, outside the source tree.
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/cairn/target}"
[[ $CARGO_TARGET_DIR == /* ]] || CARGO_TARGET_DIR=$PWD/$CARGO_TARGET_DIR
# The optimized programs.
BIN=$CARGO_TARGET_DIR/release
# The scripts compile a copy of the sources in $COPY, and Cargo writes to $BUILD.
COPY=$CARGO_TARGET_DIR/source
BUILD=$CARGO_TARGET_DIR/build
ALL_PROGRAMS=(cairn-meta cairn-chunk cairn-mount cairnctl cairn-s3 cairn-csi)
MIN_RUST=1.100
# The space that a first build needs, with a margin.
MIN_FREE_GIB=6

if [ -t 1 ]; then BOLD=$'\e[1m' PLAIN=$'\e[0m'; else BOLD='' PLAIN=''; fi
STEP='' STEP_START=0 STEP_TIMES=()

# step TEXT: prints the duration of the previous step, and starts a new step.
step() {
    step_done
    STEP=$1 STEP_START=$SECONDS
    printf '%s==> %s%s\n' "$BOLD" "$STEP" "$PLAIN"
}

step_done() {
    [ -n "$STEP" ] || return 0
    printf '    %s: %ds\n' "$STEP" $((SECONDS - STEP_START))
    STEP_TIMES+=("$(printf '%7d s  %s' $((SECONDS - STEP_START)) "$STEP")")
    STEP=''
}

# Ends the last step, and prints the duration of every step.
print_step_times() {
    step_done
    printf '\n%sTime of each step%s\n' "$BOLD" "$PLAIN"
    printf '%s\n' "${STEP_TIMES[@]}"
    printf '%7d s  in total\n' $SECONDS
}

say() { printf '    %s\n' "$*"; }

# refuse REASON ADVICE: prints an error and exits.
refuse() {
    printf '\n%s: %s\n  %s\n' "$(basename "$0")" "$1" "$2" >&2
    exit 1
}

# absolute PATH: resolves a path against the caller's working directory.
absolute() { (cd "$OLDPWD" && realpath -m "$1"); }

# as_root COMMAND…: runs the command as root, using sudo if necessary.
as_root() {
    if [ "$(id -u)" = 0 ]; then "$@"; else sudo "$@"; fi
}

may_be_root() {
    [ "$(id -u)" = 0 ] || command -v sudo >/dev/null
}

workspace_version() { sed -n 's/^version = "\(.*\)"$/\1/p' Cargo.toml | head -1; }

check_rust() {
    command -v cargo >/dev/null || refuse "cargo is not installed (or not in PATH)" \
        "Install Rust $MIN_RUST or newer from https://rustup.rs, then run this again."
    local have
    have=$(rustc --version | awk '{print $2}')
    [ "$(printf '%s\n' "$MIN_RUST" "$have" | sort -V | head -1)" = "$MIN_RUST" ] || refuse \
        "Rust $have is too old; $MIN_RUST is needed" "Run: rustup update stable"
}

check_fuse() {
    [ -e /dev/fuse ] || { may_be_root && as_root modprobe fuse 2>/dev/null; } || true
    [ -e /dev/fuse ] || refuse "/dev/fuse is missing: this kernel or container has no FUSE" \
        "Load the module (modprobe fuse), or start the container with --device /dev/fuse --cap-add SYS_ADMIN."
    # A container may show the device but deny access to it, so try to open it.
    (exec 3<>/dev/fuse) 2>/dev/null || refuse "/dev/fuse cannot be opened by $(id -un)" \
        "Run this as root. In a container, allow access with --device /dev/fuse --cap-add SYS_ADMIN."
}

check_space() {
    mkdir -p "$CARGO_TARGET_DIR"
    local free
    free=$(df --output=avail -BG "$CARGO_TARGET_DIR" | tail -1 | tr -dc 0-9)
    [ -d "$BUILD" ] || [ "$free" -ge $MIN_FREE_GIB ] || refuse \
        "$CARGO_TARGET_DIR has $free GiB free; the build needs $MIN_FREE_GIB GiB" \
        "Free some space, or choose another directory: CARGO_TARGET_DIR=DIR $0"
}

# packages NAME…: installs the Debian packages that are missing.
packages() {
    local missing=() name
    for name in "$@"; do
        dpkg-query -W -f '${Status}' "$name" 2>/dev/null | grep -q 'ok installed' || missing+=("$name")
    done
    if [ ${#missing[@]} = 0 ]; then
        say "installed: $*"
        return
    fi
    command -v apt-get >/dev/null || refuse "these packages are missing, and there is no apt-get: ${missing[*]}" \
        "Install them (a C++ compiler, libclang, FUSE 3, rsync) with your system's package manager, then run this again."
    may_be_root || refuse "these packages are missing: ${missing[*]}" \
        "You are not root, and sudo is not installed. Ask an administrator to run: apt-get install ${missing[*]}"
    say "installing ${missing[*]}"
    as_root apt-get update -q
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${missing[@]}"
}

# Installs what the build needs: a C++ compiler for RocksDB, libclang for its bindings, fusermount3 and rsync.
build_packages() { packages g++ libclang-dev fuse3 rsync; }

# use_shared_rocksdb prebuilt|source: makes later Cargo commands link the library of deploy/rocksdb.
use_shared_rocksdb() {
    ROCKSDB_LIB_DIR=$(deploy/rocksdb "--$1")
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
}

# conda_packages DIRECTORY PACKAGE…: installs packages from conda-forge.
conda_packages() {
    command -v micromamba >/dev/null || refuse "micromamba is not installed, and Debian lacks these: ${*:2}" \
        "Install micromamba, which fetches them from conda-forge, then run this again."
    micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "${@:2}"
}

# Makes $COPY equal to this checkout. Cargo compares only modification times, which mean nothing to another checkout.
# In the copy, a file is new exactly if its contents have changed. The script then has the copy and $BUILD to itself,
# until it and its children have closed descriptor 8.
copy_sources() {
    mkdir -p "$COPY"
    [ /dev/fd/8 -ef "$COPY.lock" ] || exec 8>"$COPY.lock"
    flock --nonblock 8 || { say "waiting for another build or test run in $CARGO_TARGET_DIR" && flock 8; }
    rsync --recursive --links --executability --checksum --delete --exclude={/.git,/target} \
        --exclude="/$(realpath --relative-to=. "$CARGO_TARGET_DIR")" ./ "$COPY"
    local link
    if link="gitdir: $(git --git-dir=.git rev-parse --absolute-git-dir 2>/dev/null)"; then
        [ "$(cat "$COPY/.git" 2>/dev/null)" = "$link" ] || echo "$link" >"$COPY/.git"
    else
        rm -f "$COPY/.git"
    fi
}

# in_copy COMMAND…: runs Cargo, or a command that calls it, on the copy of the sources.
in_copy() { (cd "$COPY" && CARGO_TARGET_DIR=$BUILD "$@" 8>&-); }

# The options for quick_cargo. The release profile shares the dependencies with the optimized programs. Those that use
# tokio are compiled again, with its test-util, and the large ones need no optimization then.
# shellcheck disable=SC2034 # Other scripts use it.
QUICK=(--release --locked --config=profile.release.package.{h2,hyper,proptest,s3s,serde-reflection,tonic}.opt-level=0)

# quick_cargo COMMAND "${QUICK[@]}" ARGUMENT…: runs Cargo for the tests.
quick_cargo() { CARGO_INCREMENTAL=1 RUSTC_WORKSPACE_WRAPPER=$COPY/deploy/quick-rustc in_copy cargo "$@"; }

# build_programs NAME…: builds optimized programs into $BIN. Every choice of names resolves the same features.
build_programs() {
    copy_sources
    in_copy cargo build --release --locked "${@/#/--bin=}"
    mkdir -p "$BIN"
    ln -f "${@/#/$BUILD/release/}" "$BIN"
}

# Builds the programs for distribution. They contain RocksDB from source, and line tables for backtraces.
build_for_packages() {
    build_packages
    check_rust
    check_space
    use_shared_rocksdb source
    export CARGO_PROFILE_RELEASE_DEBUG=line-tables-only
    build_programs "${ALL_PROGRAMS[@]}"
}

# Builds the program that writes the manual pages and shell completions.
build_manual_writer() {
    in_copy cargo build --release --locked -p cairn --example manual
    install -D -t "$BIN/examples" "$BUILD/release/examples/manual"
}

check_machine() {
    step "checking this machine"
    [ "$(uname -s)" = Linux ] || refuse "this is $(uname -s); Cairn runs on Linux" "Use a Linux machine."
    check_rust
    check_fuse
    check_space
    say "$(rustc --version), /dev/fuse works, building in $CARGO_TARGET_DIR"
}
