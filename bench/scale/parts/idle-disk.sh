# shellcheck shell=bash
# Writes to an extra disk that nothing uses, during IDLE seconds. The default covers two of its probes that write.

idle=${IDLE:-1200}
# sectors prints what has been written to the disk's device.
sectors() { on n1 "awk '{ print \$7 }' /sys/dev/block/\$(mountpoint -d /run/disks/1)/stat"; }

up --nodes 1 --extra-disks 1
on n1 'head -c 20M /dev/urandom > /unum/data && sync /unum/data && sync -f /run/disks/1'
sleep 40 # until the kernel has written back the journal
on n1 'sync -f /run/disks/1'
before=$(sectors)
sleep "$idle"
row "writes to an idle disk" "$((($(sectors) - before) * 512 * 86400 / idle / 1000)) kB a day" "10 MB"
