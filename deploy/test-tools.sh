# Installs the programs that the tests and linters need. deploy/test sources this file after common.sh.
# shellcheck shell=bash

# Tools that are not in PATH are installed here, beside the build output, in these versions.
TOOLS=$CARGO_TARGET_DIR/tools
export PATH=$PATH:$TOOLS/bin
NEXTEST_VERSION=0.9.143
DENY_VERSION=0.20.2
RUFF_VERSION=0.17.8
MYPY_VERSION=2.5.0
# These two are test suites for POSIX file systems.
PJDFSTEST_VERSION=0.2.2
FSX_VERSION=0.3.2
# The S3 clients with which the gateway is tested.
S3_CLIENTS=(boto3==1.45.8 awscli==1.46.3 s3cmd==2.4.0)
S3_DATA_CLIENTS=(pyarrow==27.0.0 deltalake==1.7.0)
S3_JAVASCRIPT_SDK_VERSION=3.1184.0
S3_PROGRAMS=(rclone=1.73.3 s3fs-fuse=1.97 s5cmd=2.3.0)
export CAIRN_S3_CLIENTS=${CAIRN_S3_CLIENTS:-$TOOLS/s3}
PYSPARK_VERSION=4.3.0
export SPARK_HOME=${SPARK_HOME:-$TOOLS/spark/pyspark}
# deploy/kubernetes-node needs a Kubernetes that supports cgroup v1.
KUBERNETES_VERSION=1.34.3
HELM_VERSION=4.2.0
# The servers of docs/nfs-and-smb.md, and the clients with which they are tested.
FILE_SERVER_PACKAGES=(libnfs-utils nfs-ganesha nfs-ganesha-vfs rpcbind samba samba-vfs-modules smbclient)
SMBPROTOCOL_VERSION=1.17.0
export CAIRN_FILE_SERVERS=$TOOLS/file-servers
# The lower layer in the test of overlayfs.
export CAIRN_DEBIAN_ROOT=$TOOLS/debian-root

# install_crate NAME VERSION OPTIMIZATION-LEVEL. Most tools run for a moment only, and compile much faster at level 0.
install_crate() {
    command -v "$1" >/dev/null || env -u CARGO_TARGET_DIR CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
        CARGO_PROFILE_DEV_OPT_LEVEL="$3" cargo install --debug --locked --root "$TOOLS" "$1@$2"
}

# install_python_tool NAME VERSION
install_python_tool() {
    ! command -v "$1" >/dev/null || return 0
    packages python3-venv
    python3 -m venv "$TOOLS/python"
    "$TOOLS/python/bin/pip" install --quiet --disable-pip-version-check "$1==$2"
    ln -sf "../python/bin/$1" "$TOOLS/bin/$1"
}

# Installing Debian's package would start a server, so only its programs are extracted.
install_prometheus() {
    local directory
    directory=$(mktemp -d)
    as_root apt-get update -q
    (cd "$directory" && apt-get download -q prometheus && dpkg-deb -x prometheus_*.deb .)
    install "$directory"/usr/bin/{prometheus,promtool} "$TOOLS/bin"
    rm -rf "$directory"
}

# install_s3_clients REQUIREMENT... installs Python packages into the environment that the S3 tests use.
install_s3_clients() {
    packages python3-venv
    [ -x "$CAIRN_S3_CLIENTS/bin/pip" ] || python3 -m venv "$CAIRN_S3_CLIENTS"
    "$CAIRN_S3_CLIENTS/bin/pip" install --quiet --disable-pip-version-check --no-cache-dir "$@"
}

install_javascript_sdk() {
    local directory=$CAIRN_S3_CLIENTS/javascript
    command -v npm >/dev/null || packages nodejs npm
    [ "$(cat "$directory/installed" 2>/dev/null)" != $S3_JAVASCRIPT_SDK_VERSION ] || return 0
    rm -rf "$directory"
    mkdir -p "$directory"
    npm install --prefix "$directory" --loglevel error --no-audit --no-fund --no-update-notifier --ignore-scripts \
        @aws-sdk/{client-s3,s3-presigned-post,s3-request-presigner}@$S3_JAVASCRIPT_SDK_VERSION
    echo $S3_JAVASCRIPT_SDK_VERSION >"$directory/installed"
}

# conda_packages DIRECTORY PACKAGE... installs programs that Debian lacks, or has only in old versions.
conda_packages() {
    command -v micromamba >/dev/null || refuse "micromamba is not installed, and Debian lacks these: ${*:2}" \
        "Install micromamba, which fetches them from conda-forge, then run this again."
    micromamba create --quiet --yes --prefix "$1" --override-channels --channel conda-forge "${@:2}"
}

install_s3_programs() {
    local directory=$CAIRN_S3_CLIENTS/programs
    [ "$(cat "$directory/installed" 2>/dev/null)" != "${S3_PROGRAMS[*]}" ] || return 0
    rm -rf "$directory"
    conda_packages "$directory" "${S3_PROGRAMS[@]}"
    echo "${S3_PROGRAMS[*]}" >"$directory/installed"
}

# PySpark contains all of Spark, and Hadoop's client libraries.
install_spark() {
    command -v javac >/dev/null || packages default-jdk-headless
    [ ! -x "$SPARK_HOME/bin/spark-submit" ] || return 0
    [ "$SPARK_HOME" = "$TOOLS/spark/pyspark" ] || refuse "SPARK_HOME does not contain Spark" "Correct it, or unset it."
    packages python3-venv
    python3 -m venv "$TOOLS/python"
    "$TOOLS/python/bin/pip" install --quiet --disable-pip-version-check --no-cache-dir --no-compile --upgrade \
        --target "$TOOLS/spark" "pyspark==$PYSPARK_VERSION"
}

# Installs the programs of deploy/kubernetes-node. Debian's packages would start servers, so they are only extracted.
install_kubernetes() {
    local directory=$TOOLS/kubernetes package
    packages iptables openssl umoci
    [ "$(cat "$directory/installed" 2>/dev/null)" != "$KUBERNETES_VERSION $HELM_VERSION" ] || return 0
    rm -rf "$directory"
    mkdir -p "$directory/debian"
    conda_packages "$directory/conda" \
        "kubernetes-"{server,node,client}"=$KUBERNETES_VERSION" "kubernetes-helm=$HELM_VERSION"
    as_root apt-get update -q
    (cd "$directory" && apt-get download -q busybox-static containerd containernetworking-plugins etcd-server runc)
    for package in "$directory"/*.deb; do dpkg-deb -x "$package" "$directory/debian" && rm "$package"; done
    echo "$KUBERNETES_VERSION $HELM_VERSION" >"$directory/installed"
}

# Installing these packages would start servers. They are only extracted, together with the dependencies that this
# machine lacks, and the test lays them over /usr in a mount namespace of its own.
install_file_servers() {
    local directory=$CAIRN_FILE_SERVERS wanted package
    packages python3-venv
    # The missing dependencies are part of the record, because they change with the machine's own packages.
    wanted="$SMBPROTOCOL_VERSION $(file_server_packages || true)"
    [ "$(cat "$directory/installed" 2>/dev/null)" != "$wanted" ] || return 0
    rm -rf "$directory"
    mkdir -p "$directory"/debian/usr/{bin,lib,sbin}
    ln -s usr/{bin,lib,sbin} "$directory/debian"
    as_root apt-get update -q
    (cd "$directory" && file_server_packages | xargs apt-get download -q)
    for package in "$directory"/*.deb; do
        dpkg-deb --fsys-tarfile "$package" | tar -x --keep-directory-symlink -C "$directory/debian"
        rm "$package"
    done
    /usr/bin/python3 -m venv "$directory/python"
    "$directory/python/bin/pip" install --quiet --disable-pip-version-check "smbprotocol==$SMBPROTOCOL_VERSION"
    echo "$SMBPROTOCOL_VERSION $(file_server_packages)" >"$directory/installed"
}

file_server_packages() {
    apt-get install --simulate --reinstall --no-install-recommends "${FILE_SERVER_PACKAGES[@]}" |
        awk '$1 == "Inst" { print $2 }'
}

# The system also contains the file of a package that is not installed.
install_debian_root() {
    [ ! -d "$CAIRN_DEBIAN_ROOT" ] || return 0
    local new=$CAIRN_DEBIAN_ROOT.new
    packages debootstrap
    as_root rm -rf --one-file-system "$new"
    as_root unshare --mount debootstrap --variant=minbase --include=tzdata bookworm "$new" >/dev/null
    (cd "$new" && as_root apt-get download -q manpages)
    as_root mv "$new" "$CAIRN_DEBIAN_ROOT"
}

install_default_tools() {
    mkdir -p "$TOOLS/bin"
    packages acl attr btrfs-progs git iproute2 libcap2-bin python3 qemu-user rclone restic rsync shellcheck xfsprogs zstd
    { cargo clippy --version && cargo fmt --version; } >/dev/null 2>&1 || rustup component add clippy rustfmt
    install_crate cargo-nextest $NEXTEST_VERSION 0
    install_crate cargo-deny $DENY_VERSION 0
    install_crate pjdfstest $PJDFSTEST_VERSION 0
    install_crate fsx $FSX_VERSION 1
    install_python_tool ruff $RUFF_VERSION
    install_python_tool mypy $MYPY_VERSION
    install_s3_clients "${S3_CLIENTS[@]}"
    install_javascript_sdk
}

install_release_tools() {
    packages chromium postgresql
    install_s3_clients "${S3_DATA_CLIENTS[@]}"
    install_s3_programs
    install_spark
    install_kubernetes
    install_file_servers
    install_debian_root
    { command -v prometheus && command -v promtool; } >/dev/null || install_prometheus
}
