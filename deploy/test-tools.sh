# Installs the programs that the tests and linters need. deploy/test sources this file after common.sh.
# shellcheck shell=bash

# Tools that are not in PATH are installed here, beside the build output, in these versions.
TOOLS=$CARGO_TARGET_DIR/tools
export PATH=$TOOLS/bin:$PATH
NEXTEST_VERSION=0.9.132
DENY_VERSION=0.19.0
RUFF_VERSION=0.17.9
MYPY_VERSION=2.5.0
MDBOOK_VERSION=0.5.2
# These two are test suites for POSIX file systems.
PJDFSTEST_VERSION=0.2.2
FSX_VERSION=0.3.2
# The S3 clients with which the gateway is tested.
S3_CLIENTS=(boto3==1.45.16 awscli==1.46.3 s3cmd==2.4.0)
S3_DATA_CLIENTS=(pyarrow==27.0.0 deltalake==1.8.0)
S3_FRAME_CLIENTS=(pandas==3.1.2 pyarrow==27.0.0 s3fs==2027.1.0 boto3==1.45.11 zarr==3.1.6 obstore==0.12.1)
AWS_CLI_2=awscli=2.36.47
S3_JAVASCRIPT_SDK_VERSION=3.1197.0
MIN_NODE=26
S3_PROGRAMS=(rclone=1.73.3 s3fs-fuse=1.97 s5cmd=2.3.0)
export CAIRN_S3_CLIENTS=${CAIRN_S3_CLIENTS:-$TOOLS/s3}
PYSPARK_VERSION=4.3.0
export SPARK_HOME=${SPARK_HOME:-$TOOLS/spark/pyspark}
# deploy/kubernetes-node needs a Kubernetes that supports cgroup v1.
KUBERNETES_VERSION=1.34.3
HELM_VERSION=4.2.0
# The servers of docs/nfs-and-smb.md, and the clients with which they are tested.
FILE_SERVER_PACKAGES=(libnfs-utils nfs-ganesha nfs-ganesha-vfs rpcbind samba samba-vfs-modules smbclient)
SMBPROTOCOL_VERSION=1.18.0
export CAIRN_FILE_SERVERS=$TOOLS/file-servers
# The servers that must survive a failover and crashes of the client, and MongoDB's driver.
DATABASE_SERVERS=(mongodb=8.3.7 pymongo=4.18.2 redis-server=7.2.11)
export CAIRN_DATABASE_SERVERS=$TOOLS/database-servers
# The kernels of deploy/guest-kernel.
export KERNEL_CACHE=$TOOLS/kernels
# The lower layer in the test of overlayfs.
export CAIRN_DEBIAN_ROOT=$TOOLS/debian-root

# Python's environments and conda's packages contain their own path, so they do not work in a moved or copied directory.
discard_moved_tools() {
    if [[ -e $TOOLS/installed-in && ! $(<"$TOOLS/installed-in") -ef $TOOLS ]]; then
        say "the tools were installed in another directory, and will be installed again"
        rm -rf --one-file-system "$TOOLS" 2>/dev/null || as_root rm -rf --one-file-system "$TOOLS"
    fi
    mkdir -p "$TOOLS/bin"
    [ -e "$TOOLS/installed-in" ] || echo "$TOOLS" >"$TOOLS/installed-in"
}

# is_installed NAME VERSION succeeds if the program exists, and does not report an older version.
is_installed() {
    command -v "$1" >/dev/null || return 1
    { echo "$2"; "$1" --version 2>/dev/null | grep -m1 -oP '^\S+ v?\K[\d.]+' || true; } | sort --version-sort --check=quiet
}

# install_crate NAME VERSION OPTIMIZATION-LEVEL. Most tools run for a moment only, and compile much faster at level 0.
install_crate() {
    is_installed "$1" "$2" || env -u CARGO_TARGET_DIR CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=false \
        CARGO_PROFILE_DEV_OPT_LEVEL="$3" cargo install --debug --force --locked --root "$TOOLS" "$1@$2"
}

# install_cargo_tool NAME VERSION takes the program from conda-forge if it can, which saves minutes.
install_cargo_tool() {
    mkdir -p "$TOOLS/bin"
    if ! is_installed "$1" "$2" && command -v micromamba >/dev/null && conda_packages "$TOOLS/$1" "$1==$2"; then
        ln -sf "../$1/bin/$1" "$TOOLS/bin"
    fi
    install_crate "$1" "$2" 0
}

# install_python_tool NAME VERSION
install_python_tool() {
    ! "$1" --version >/dev/null 2>&1 || return 0
    packages python3-venv
    python3 -m venv "$TOOLS/python"
    "$TOOLS/python/bin/python" -m pip install --quiet --disable-pip-version-check --force-reinstall "$1==$2"
    ln -sf "../python/bin/$1" "$TOOLS/bin/$1"
}

# Installing Debian's package would start a server, so only its programs are extracted.
install_prometheus() {
    ! { command -v prometheus && command -v promtool; } >/dev/null || return 0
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

# s3fs needs another botocore than the other clients, so these packages have a directory of their own.
install_frame_clients() {
    local directory=$CAIRN_S3_CLIENTS/frames
    [ "$(cat "$directory/installed" 2>/dev/null)" != "${S3_FRAME_CLIENTS[*]}" ] || return 0
    rm -rf "$directory"
    install_s3_clients --no-warn-conflicts --target "$directory" "${S3_FRAME_CLIENTS[@]}"
    echo "${S3_FRAME_CLIENTS[*]}" >"$directory/installed"
}

install_javascript_sdk() {
    local directory=$CAIRN_S3_CLIENTS/javascript
    node -e "process.exit(parseInt(process.versions.node) < $MIN_NODE ? 1 : 0)" 2>/dev/null ||
        refuse "the test of the JavaScript SDK needs Node.js $MIN_NODE or newer" "Install it from https://nodejs.org."
    [ "$(cat "$directory/installed" 2>/dev/null)" != $S3_JAVASCRIPT_SDK_VERSION ] || return 0
    rm -rf "$directory"
    mkdir -p "$directory"
    npm install --prefix "$directory" --loglevel error --no-audit --no-fund --no-update-notifier --ignore-scripts \
        @aws-sdk/{client-s3,s3-presigned-post,s3-request-presigner}@$S3_JAVASCRIPT_SDK_VERSION
    echo $S3_JAVASCRIPT_SDK_VERSION >"$directory/installed"
}

# install_from_conda DIRECTORY PACKAGE... does nothing if the directory has exactly these packages.
install_from_conda() {
    [ "$(cat "$1/installed" 2>/dev/null)" != "${*:2}" ] || return 0
    rm -rf "$1"
    conda_packages "$@"
    echo "${*:2}" >"$1/installed"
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

install_helm() {
    local directory=$TOOLS/helm-$HELM_VERSION
    [ -x "$directory/bin/helm" ] || conda_packages "$directory" "kubernetes-helm=$HELM_VERSION"
    ln -sf "$directory/bin/helm" "$TOOLS/bin/helm"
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

install_nextest() { install_cargo_tool cargo-nextest $NEXTEST_VERSION; }

install_mdbook() { install_cargo_tool mdbook $MDBOOK_VERSION; }

install_script_linters() {
    packages shellcheck
    install_python_tool ruff $RUFF_VERSION
    install_python_tool mypy $MYPY_VERSION
}

install_linters() {
    { cargo clippy --version && cargo fmt --version; } >/dev/null 2>&1 || rustup component add clippy rustfmt
    install_cargo_tool cargo-deny $DENY_VERSION
    install_script_linters
}

# needed_by PATTERN COMMAND... runs the command if the name of one of the tests begins with the pattern.
needed_by() { if grep -qP "^($1)" <<<"$TEST_NAMES"; then "${@:2}"; fi; }

# install_tools_for NAMES installs what mounted tests need. NAMES has a line for each test.
install_tools_for() {
    local TEST_NAMES=$1
    # These are small, and many tests use them.
    packages acl attr git iproute2 libcap2-bin procps python3 systemd zstd
    needed_by 'build_scripts::new_scripts' install_script_linters
    needed_by 'containers::overlays::packages_' install_debian_root
    needed_by 'databases::postgresql' packages postgresql
    needed_by 'file_systems::|direct_io::' packages btrfs-progs xfsprogs
    needed_by 'hadoop::' install_spark
    needed_by 'kubernetes::(?!chart::the_version)' install_kubernetes
    needed_by 'losses::database_servers::' install_from_conda "$CAIRN_DATABASE_SERVERS" "${DATABASE_SERVERS[@]}"
    needed_by 'monitoring::(watched::|each_alert_|prometheus_|panels::state_panels)' install_prometheus
    needed_by 'nfs_and_smb::' install_file_servers
    needed_by 'old_processor::' packages qemu-user
    needed_by 's3::(calls|clients|races|tutorial|administration::(anonymous|lifecycle))' install_s3_clients "${S3_CLIENTS[@]}"
    needed_by 's3::clients::.*(rclone|restic)' packages rclone restic
    needed_by 's3::clients::large_tools::' install_from_conda "$CAIRN_S3_CLIENTS/programs" "${S3_PROGRAMS[@]}"
    needed_by 's3::clients::aws_cli_2' install_from_conda "$CAIRN_S3_CLIENTS/aws-cli-2" $AWS_CLI_2
    needed_by 's3::clients::large_tools::pandas' install_frame_clients
    needed_by 's3::clients::pyarrow' install_s3_clients "${S3_DATA_CLIENTS[@]}"
    needed_by 's3::clients::the_javascript' install_javascript_sdk
    needed_by 'status_page::|s3::clients::large_tools::a_browser' packages chromium
    needed_by 'suites::fsx|handover::load::' install_crate fsx $FSX_VERSION 1
    needed_by 'suites::pjdfstest' install_crate pjdfstest $PJDFSTEST_VERSION 0
}
