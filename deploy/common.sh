# Functions that the scripts in this directory share: checks, packages, steps and the build. Source this file.
# shellcheck shell=bash

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

# All build output goes to this directory, outside the source tree.
export CARGO_TARGET_DIR="${CARGO_TARGET_DIR:-${XDG_CACHE_HOME:-$HOME/.cache}/cairn/target}"
BIN="$CARGO_TARGET_DIR/release"
MIN_RUST=1.95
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
    [ -x "$BIN/cairn-meta" ] || [ "$free" -ge $MIN_FREE_GIB ] || refuse \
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
        "Install them (a C++ compiler, libclang, FUSE 3) with your system's package manager, then run this again."
    may_be_root || refuse "these packages are missing: ${missing[*]}" \
        "You are not root, and sudo is not installed. Ask an administrator to run: apt-get install ${missing[*]}"
    say "installing ${missing[*]}"
    as_root apt-get update -q
    as_root env DEBIAN_FRONTEND=noninteractive apt-get install -y -q --no-install-recommends "${missing[@]}"
}

# Installs what the build needs: a C++ compiler for RocksDB, libclang for its bindings, and fusermount3.
build_packages() { packages g++ libclang-dev fuse3; }

# Makes later Cargo commands link the shared RocksDB library, and builds it if necessary.
use_shared_rocksdb() {
    ROCKSDB_LIB_DIR=$(deploy/rocksdb)
    export ROCKSDB_LIB_DIR ROCKSDB_STATIC=1
}

# Stores the checksums of the source files in the fingerprint directory of each crate of Cairn that is up to date.
# A crate gets none if it contains the path of the checkout, or if Cargo watches one of its sources by its absolute
# path, as it does for files outside the crate's package.
record_built_sources() {
    local unit listing sources
    for unit in "$CARGO_TARGET_DIR"/{debug,release}/.fingerprint/cairn-*; do
        rm -f "$unit/sources.sha256"
        listing=("$unit"/../../deps/*-"${unit##*-}".d)
        [ -f "${listing[0]}" ] || continue
        ! grep -qsF "$(pwd -P)/" "$unit"/dep-* || continue
        ! grep -q '^# env-dep:CARGO_MANIFEST_' "${listing[0]}" || continue
        mapfile -t sources < <(sed -n 's/^\([^#].*\):$/\1/p' "${listing[0]}")
        [ ${#sources[@]} -gt 0 ] || continue
        sha256sum "${sources[@]}" >"$unit/sources.new" 2>/dev/null || continue
        [ -z "$(find "${sources[@]}" -newer "$unit"/dep-* 2>&1)" ] || continue
        mv "$unit/sources.new" "$unit/sources.sha256"
    done
}

# Cargo compares modification times only, and they mean nothing to another checkout. When the checkout changes, this
# keeps the crates whose recorded sources equal those of this checkout, and makes Cargo compile the others again.
claim_build_directory() {
    local record=$CARGO_TARGET_DIR/checkout unit
    [ "$(cat "$record" 2>/dev/null)" != "$PWD" ] || return 0
    mkdir -p "$CARGO_TARGET_DIR"
    rm -f "$record"
    for unit in "$CARGO_TARGET_DIR"/{debug,release}/.fingerprint/cairn-*; do
        # Cargo renews invoked.timestamp whenever it compiles a crate, which outdates the checksums.
        if [ "$unit/sources.sha256" -nt "$unit/invoked.timestamp" ] &&
            sha256sum --check --strict --status "$unit/sources.sha256" 2>/dev/null; then
            touch "$unit"/dep-*
        else
            rm -rf "$unit"
        fi
    done
    printf '%s\n' "$PWD" >"$record"
}

# Builds the six programs into $BIN. Tests and packages both use this, so that what is tested is what is packaged.
build_programs() {
    claim_build_directory
    cargo build --release --locked -p cairn
}

check_machine() {
    step "checking this machine"
    [ "$(uname -s)" = Linux ] || refuse "this is $(uname -s); Cairn runs on Linux" "Use a Linux machine."
    check_rust
    check_fuse
    check_space
    claim_build_directory
    say "$(rustc --version), /dev/fuse works, building in $CARGO_TARGET_DIR"
}
