#!/bin/sh
# Usage, in a new mount namespace: enter.sh OVERLAYS PYTHON_LIBRARY COMMAND...
set -eu
overlays=$1
python_library=$2
shift 2

# The imitation keeps its files here. The name is short, so that TMPDIR is as long as on a Mac.
root=/srv
mount -t tmpfs none $root
mkdir $root/proc $root/dev
mount --rbind /proc $root/proc
mount --rbind /dev $root/dev

# /var is a link to /private/var.
mkdir -p $root/private/var
ln -s private/var $root/var
export TMPDIR=$root/var/folders/zz/zyxvpxvq6csfxvn_n0000000000000/T/
mkdir -p $TMPDIR

# /dev is built anew, because its links lead into /proc.
mount -t tmpfs -o mode=755 none /dev
for device in null zero full random urandom tty; do
    touch /dev/$device
    mount --bind $root/dev/$device /dev/$device
done
mkdir /dev/pts
mount -t devpts -o newinstance,ptmxmode=666 none /dev/pts
ln -s pts/ptmx /dev/ptmx
ln -s $root/proc/self/fd /dev/fd
ln -s fd/0 /dev/stdin
ln -s fd/1 /dev/stdout
ln -s fd/2 /dev/stderr
mkdir -m 1777 /dev/shm  # macOS has none, but glibc keeps its semaphores there

mount -t overlay -o "lowerdir=$overlays/python:$python_library" none "$python_library"
mount -t overlay -o "lowerdir=$overlays/etc:/etc" none /etc
mount -t tmpfs none /sys
mount -t tmpfs none /proc
export HARNESS_PROC=$root/proc

ulimit -S -n 256
exec "$@"
