package hostfs

import (
	"maps"
	"testing"
)

func TestParseMounts(t *testing.T) {
	got := parseMounts([]byte(`21 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw
22 21 0:20 / /proc rw,nosuid shared:5 master:1 - proc proc rw
23 21 0:21 / /home/a\040b rw - btrfs /dev/sdb rw
24 21 0:22 / /net rw - nfs4 host:/ rw
25 21 0:23 / /run rw - tmpfs tmpfs rw
26 21 8:17 / /usb rw - fuseblk /dev/sdb1 rw
27 25 0:24 / /run rw - autofs systemd-1 rw
half a line
`))
	want := map[string]mount{"/": {id: 21, disk: true}, "/proc": {id: 22}, "/home/a b": {id: 23, disk: true}, "/net": {id: 24}, "/run": {id: 27}, "/usb": {id: 26}}
	if !maps.EqualFunc(got, want, func(a, b mount) bool { return a.id == b.id && a.disk == b.disk }) {
		t.Errorf("%v, want %v", got, want)
	}
}
