# enter_root.sh COMMAND...: makes `./root` the root file system of new namespaces, and runs the command there.
# `CGROUP_V1` lists the hierarchies to mount. If it is empty, the system gets cgroup v2.
set -eu

cd root
mount -t proc proc proc
mount -t sysfs sys sys
mount -t tmpfs -o mode=755 run run

mount -t tmpfs -o mode=755 dev dev
for device in null zero full random urandom tty; do
    touch "dev/$device"
    mount --bind "/dev/$device" "dev/$device"
done
mkdir dev/pts dev/shm
mount -t devpts -o newinstance,ptmxmode=666 pts dev/pts
ln -s pts/ptmx dev/ptmx
ln -s /proc/self/fd dev/fd

if [ -z "$CGROUP_V1" ]; then
    mount -t cgroup2 cgroup sys/fs/cgroup
else
    mount -t tmpfs -o mode=755 cgroup sys/fs/cgroup
    for hierarchy in $CGROUP_V1; do
        mkdir "sys/fs/cgroup/${hierarchy#name=}"
        mount -t cgroup -o "$hierarchy" cgroup "sys/fs/cgroup/${hierarchy#name=}"
    done
fi

mkdir -p old
pivot_root . old
cd /
hash -r
umount --lazy /old
mount --make-rshared /
exec "$@"
