# Test machines for the scripts that test installations. Each machine is a systemd instance in its own
# namespaces, and is removed when the script exits. Source this file after common.sh.
# Text in single quotes is expanded by a shell on a test machine.
# shellcheck shell=bash disable=SC2016

# These units are useless on a test machine, or would affect the host.
MASKED=(systemd-{udevd,udev-trigger,logind,sysctl,modules-load,random-seed,update-utmp,tmpfiles-setup,tmpfiles-setup-dev})
MASKED+=(console-getty getty@)
# Maps each running machine to the parent process of its systemd.
declare -A RUNNING=()

# begin_machines COMMAND…: restarts the script with this command in a private mount namespace.
begin_machines() {
    if [ -z "${CAIRN_OWN_MOUNTS:-}" ]; then
        [ "$(id -u)" = 0 ] || refuse "this script must run as root" "Run: sudo $0"
        CAIRN_OWN_MOUNTS=1 exec unshare --mount --propagation private "$@"
    fi
    # The copies in this namespace must not keep the FUSE mounts of other processes alive.
    awk '$3 ~ /^fuse/ {print $2}' /proc/mounts | while read -r point; do umount -i -l "$point" || true; done
    WORK=$(mktemp -d "${TMPDIR:-/tmp}/cairn-machines.XXXXXX")
    LOG="$WORK/log" GROUP="$WORK/groups/cairn-machines-$$"
    trap end_machines EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM
    mkdir "$WORK/groups"
    mount -t cgroup2 cgroup2 "$WORK/groups"
    mkdir "$GROUP"
}

end_machines() {
    local code=$? machine
    trap - EXIT
    [ "$code" = 0 ] || tail -n 40 "$LOG" 2>/dev/null || true
    for machine in "${!RUNNING[@]}"; do
        [ "$code" = 0 ] || on "$machine" journalctl --no-pager -q -u 'cairn-*' | grep -v ' INFO ' | tail -n 20 || true
        power_off "$machine"
    done
    wait 2>/dev/null || true
    remove_groups "$GROUP"
    awk -v work="$WORK/" 'index($5, work) == 1 {print $5}' /proc/self/mountinfo | sort -r | xargs -r -n 1 umount -l
    # The unit of a mount has made its mount point immutable.
    chattr -f -i "$WORK"/*/{mnt,srv}/cairn || true
    rm -rf --one-file-system "$WORK"
    exit "$code"
}

# remove_groups DIRECTORY: removes a tree of control groups, whose processes may still be exiting.
remove_groups() {
    local _
    for _ in {1..300}; do
        [ -d "$1" ] || break
        find "$1" -depth -type d -exec rmdir {} \; 2>/dev/null || true
        sleep 0.1
    done
}

# first_process MACHINE: prints the process ID of the machine's systemd.
first_process() {
    local first _
    read -r first _ <"/proc/${RUNNING[$1]}/task/${RUNNING[$1]}/children" || true
    echo "$first"
}

# on MACHINE COMMAND…: runs the command on the machine.
on() {
    nsenter -t "$(first_process "$1")" -m -u -i -n -p -C -- env -C / PATH=/usr/sbin:/usr/bin:/sbin:/bin "${@:2}"
}

# must MACHINE DESCRIPTION COMMAND…: runs a command that must succeed within five minutes. Its output goes to $LOG.
must() {
    on "$1" timeout 300 "${@:3}" >"$LOG" 2>&1 || refuse "check failed: $2" "This command failed on $1: ${*:3}"
    say "$2"
}

# soon MACHINE DESCRIPTION COMMAND…: repeats a command until it succeeds, for at most two minutes.
soon() {
    local end=$((SECONDS + 120))
    until on "$1" "${@:3}" >"$LOG" 2>&1; do
        [ $SECONDS -lt $end ] || refuse "check still fails after two minutes: $2" "This command failed on $1: ${*:3}"
        sleep 0.2
    done
    say "$2"
}

# take_packages DIRECTORY: provides the newest packages in the directory as /packages/old on every machine, and copies
# with a higher version number as /packages/new.
take_packages() {
    local package file newest unpacked="$WORK/unpacked"
    mkdir -p "$WORK"/packages/{old,new}
    for package in server mount s3 control; do
        newest=''
        for file in "$1/cairn-$package"_*.deb; do [ "$newest" -nt "$file" ] || newest=$file; done
        [ -e "$newest" ] || refuse "$1 has no package cairn-$package" "Run: deploy/package"
        cp "$newest" "$WORK/packages/old"
        dpkg-deb -R "$newest" "$unpacked"
        sed -i 's/^Version: .*/&.1/' "$unpacked/DEBIAN/control"
        dpkg-deb -Znone -b "$unpacked" "$WORK/packages/new/${newest##*/}" >/dev/null
        rm -rf "$unpacked"
    done
}

# make_machine MACHINE [SUITE]: creates the machine's root file system in $WORK/MACHINE. With SUITE, this is a new
# Debian installation. Otherwise it is a writable overlay over the host's files.
make_machine() {
    local root="$WORK/$1" unit
    mkdir "$root"
    if [ -n "${2:-}" ]; then
        packages mmdebstrap
        mmdebstrap --quiet --variant=minbase --include=systemd,systemd-sysv,dbus "$2" "$root"
        mount --bind "$root" "$root"
    else
        mount -t tmpfs tmpfs "$root"
        mkdir "$root"/{upper,work}
        mount -t overlay -o "lowerdir=/,upperdir=$root/upper,workdir=$root/work" overlay "$root"
        # The policy-rc.d of a container image would prevent packages from stopping services.
        rm -rf "$root"/{etc/cairn,var/lib/cairn,usr/sbin/policy-rc.d} "$root"/etc/systemd/system/*.wants
        # Updating the index of manual pages would take longer than the rest of the installation.
        rm -f "$root/var/lib/man-db/auto-update"
    fi
    rm -f "$root/etc/hostname"
    echo "$1" >"$root/etc/hostname"
    for unit in "${MASKED[@]}"; do ln -sf /dev/null "$root/etc/systemd/system/$unit.service"; done
    mkdir -p "$root/packages"
    mount --bind "$WORK/packages" "$root/packages"
    mount -t tmpfs tmpfs "$root/run"
    mount -t proc proc "$root/proc"
    mount --rbind /dev "$root/dev"
}

# power_on MACHINE: starts the machine with only a loopback interface, and without starting its enabled services.
power_on() {
    remove_groups "$GROUP/$1"
    mkdir "$GROUP/$1"
    (
        echo $BASHPID >"$GROUP/$1/cgroup.procs"
        ROOT="$WORK/$1" exec unshare --mount --uts --ipc --net --cgroup --pid --fork --kill-child sh -c '
            set -e
            umount -l "$ROOT/proc"
            mount -t tmpfs tmpfs "$ROOT/run"
            mount -t proc proc "$ROOT/proc"
            mount -t sysfs sysfs "$ROOT/sys"
            mount -t cgroup2 cgroup2 "$ROOT/sys/fs/cgroup"
            cd "$ROOT"
            pivot_root . mnt
            umount -l /mnt
            exec env -i container=cairn-test /lib/systemd/systemd --system --unit=basic.target \
                --log-target=null --show-status=false
        '
    ) </dev/null >"$WORK/$1.console" 2>&1 &
    RUNNING[$1]=$!
    soon "$1" "$1 is running" sh -c '[ -d /packages ] && systemctl is-system-running | grep -E "running|degraded"'
}

# boot MACHINE ADDRESS/PREFIX: starts a machine and its enabled services, without waiting for the services.
boot() {
    power_on "$1"
    plug_in "$1" "$2"
    must "$1" "$1 starts its services" systemctl start --no-block multi-user.target remote-fs.target
}

# shut_down MACHINE: stops all units in dependency order.
shut_down() {
    local end=$((SECONDS + 300))
    # The command may be killed with the machine.
    on "$1" systemctl exit >"$LOG" 2>&1 || true
    while kill -0 "${RUNNING[$1]}" 2>/dev/null; do
        [ $SECONDS -lt $end ] || refuse "$1 did not shut down" "Its journal follows."
        sleep 0.2
    done
    power_off "$1"
    say "$1 is off"
}

# power_off MACHINE: kills the machine's process 1, which makes the kernel kill all its other processes.
power_off() {
    kill -KILL "${RUNNING[$1]}" 2>/dev/null || true
    wait "${RUNNING[$1]}" 2>/dev/null || true
    unset "RUNNING[$1]"
}

# plug_in MACHINE ADDRESS/PREFIX: connects the machine to a bridge that is isolated from all other networks.
plug_in() {
    local switch=(nsenter --net="$WORK/switch")
    if [ ! -e "$WORK/switch" ]; then
        touch "$WORK/switch"
        unshare --net="$WORK/switch" ip link add switch up type bridge
    fi
    # The kernel removes the link of the machine's last run with a delay.
    "${switch[@]}" ip link delete "$1" 2>/dev/null || true
    "${switch[@]}" ip link add "$1" up master switch type veth peer name eth0 netns "$(first_process "$1")"
    on "$1" ip address add "$2" dev eth0
    on "$1" ip link set eth0 up
}
