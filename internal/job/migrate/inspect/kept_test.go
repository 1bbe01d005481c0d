package inspect

import (
	"fmt"
	"net/netip"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/sys/procinfo"
)

// departing starts a job that is to keep all files in dir.
func departing(t *testing.T, dir, words string) Job {
	j := start(t, dir, words)
	j.Kept, j.Departs = &jobstate.Kept{Areas: []string{dir}}, true
	return j
}

func TestKeptFiles(t *testing.T) {
	dir := machine(t)
	s := take(t, departing(t, dir, "cd=@/d write=@/a read=@/b both=@/tmp/a map"))
	if s.Tied+s.LocalUse+s.Risks.Copied != "" || len(s.Scratch()) > 0 {
		t.Errorf("%q, %q, %q, copies: %v", s.Tied, s.LocalUse, s.Risks.Copied, s.Scratch())
	}
	var here, there Sums
	must(t, s.Settle(false), here.Add(s), there.Alike(s, "", true))
	if slices.ContainsFunc(s.Files, func(f File) bool { return f.Kept && f.Sum != nil }) {
		t.Error("a kept file has been read for its checksum")
	}
	must(t, os.WriteFile(dir+"/new", []byte("test"), 0o644), unix.Utimes(dir+"/new", make([]unix.Timeval, 2)), os.Rename(dir+"/new", dir+"/b"))
	if err := there.Alike(s, "", true); err == nil || !strings.Contains(err.Error(), dir+"/b") {
		t.Errorf("after a file has been replaced: %v", err)
	}
	if s := take(t, departing(t, dir, "read=@/d")); !strings.Contains(s.Tied, "a local directory") {
		t.Errorf("with an open directory: %q", s.Tied)
	}
}

func TestWhatCannotBeKept(t *testing.T) {
	dir := machine(t)
	must(t, os.WriteFile(dir+"/db", []byte(sqliteMagic), 0o644))
	start(t, dir, "both=@/tmp/b map") // another job
	for words, want := range map[string]string{
		"both=@/tmp/a lock":  "a lock on a local file would be lost",
		"both=@/fifo":        "a named pipe",
		"both=@/db":          "an SQLite database",
		"watch=@/a":          "inotify does not work between nodes",
		"serve-unix=@/tmp/s": "a socket in a local directory",
		"read=@/tmp/b map":   "it shares memory through " + dir + "/tmp/b",
	} {
		if _, err := Take(departing(t, dir, words), false); !errs.Has(err, errs.NotSupported) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", words, err)
		}
	}
	if _, err := Take(departing(t, dir, "both=@/tmp/a map"), false); err != nil {
		t.Errorf("with a mapping of its own: %v", err)
	}
}

func TestMappedReadersAreNoRisk(t *testing.T) {
	dir := machine(t)
	for words, warns := range map[string]bool{"read=@/tmp/a": true, "read=@/tmp/a map": false} {
		if risk := take(t, start(t, dir, words)).Risks.Copied; (risk != "") != warns {
			t.Errorf("%s: %q", words, risk)
		}
	}
	tree, err := os.MkdirTemp("/dev/shm", "test-")
	must(t, err, os.WriteFile(tree+"/db", []byte("text"), 0o644))
	defer os.RemoveAll(tree)
	for words, warns := range map[string]bool{"both=" + tree + "/db map": true, "read=" + tree + "/db map": false} {
		j := start(t, dir, words)
		j.Tree = tree
		if risk := take(t, j).Risks.OnOtherDevice; (risk != "") != warns {
			t.Errorf("%s: %q", words, risk)
		}
	}
}

func TestOnlyPublicPortsTie(t *testing.T) {
	dir := machine(t)
	for words, tied := range map[string]bool{
		"serve-tcp=127.0.0.1:0":                     true,
		"talk serve-tcp=127.0.0.1:0":                true, // that connection's listener is closed
		"pair=127.0.0.1:0":                          false,
		"pair=127.0.0.1:0 serve-tcp=127.0.0.1:0":    false,
		"pair=127.0.0.1:0 serve-tcp=0.0.0.0:0":      true,
		"pair=0.0.0.0:0":                            true,
		"library=@/libopen-pal serve-tcp=0.0.0.0:0": false,
	} {
		if got := take(t, start(t, dir, words)).Tied; (got != "") != tied {
			t.Errorf("%s: %q", words, got)
		}
	}
	at := func(port uint16) netip.AddrPort { return netip.AddrPortFrom(netip.IPv6Loopback(), port) }
	serving := func(port uint16) *sockets {
		return &sockets{listeners: []listener{{at: at(port)}}, ends: []end{{self: at(port), who: "accepted"}}}
	}
	assigned := ephemeralPorts().first
	if serving(assigned).publicListener(false) != nil || serving(assigned).publicListener(true) == nil || serving(80).publicListener(false) == nil {
		t.Error("a well-known port and an outside client must each tie the job, and nothing else here")
	}
}

func mountTableOf(lines ...string) []*procinfo.Mount {
	text := "1 0 8:1 / / rw - ext4 /dev/sda1 rw\n2 1 0:5 / /proc rw - proc proc rw\n3 1 0:1000 / /unum rw - fuse.unum unum rw,allow_other\n"
	for i, line := range lines {
		text += fmt.Sprintf("%d 1 %s\n", 10+i, line)
	}
	return procinfo.ParseMounts([]byte(text))
}

func TestSharedMounts(t *testing.T) {
	const nfs, scratch = "0:50 / /home rw - nfs4 server:/home rw", "8:2 / /scratch rw - xfs /dev/sdb rw"
	tree := unix.Mkdev(0, 1000)
	shared := func(job, node []*procinfo.Mount) ([]jobstate.SharedMount, error) {
		return Mounts{Job: job, Node: node, Tree: tree, UID: 7, Views: "/var/views"}.Shared([]string{"/tmp"})
	}
	for line, refusal := range map[string]string{
		scratch: "",
		"0:51 / /mnt rw - fuse.sshfs host: rw,user_id=8":         "",
		"0:51 / /var/views/x rw - fuse.unum unum rw,allow_other": "",
		"0:52 / /efi rw - autofs systemd-1 rw":                   "",
		"0:51 / /mnt rw - fuse.sshfs host: rw,user_id=7":         "/mnt is a mount of type fuse.sshfs",
		"0:52 / /data rw - autofs /etc/auto.data rw":             "/data is a mount of type autofs",
		"0:53 / /data rw - nfs localhost:/data rw":               "/data is a mount of type nfs",
		"0:54 / /tmp rw - nfs server:/tmp rw":                    "/tmp is on a file system of type nfs",
		"8:17 / /run/media/ana/stick rw - vfat /dev/sdc1 rw":     "each node has its own /run",
	} {
		table := mountTableOf(line)
		if list, err := shared(table, table); len(list) > 0 || (err == nil) != (refusal == "") || err != nil && !strings.Contains(err.Error(), refusal) {
			t.Errorf("%s: %v, %v", line, list, err)
		}
	}
	if _, err := shared(mountTableOf(scratch), mountTableOf()); err == nil {
		t.Error("a mount that only the job has is accepted")
	}
	first := mountTableOf(nfs, "0:1000 /projects /projects rw - fuse.unum unum rw,allow_other")
	list, err := shared(first, first)
	if must(t, err, CheckShared(first, tree, list)); len(list) != 2 {
		t.Fatal(list)
	}
	for _, other := range [][]*procinfo.Mount{mountTableOf(), mountTableOf(strings.Replace(nfs, "server", "other", 1)), mountTableOf(strings.Replace(nfs, "rw", "ro", 1))} {
		if CheckShared(other, tree, list[:1]) == nil {
			t.Errorf("%s stands for the first node's /home", other[len(other)-1].Source)
		}
	}
}

func TestFilesInRun(t *testing.T) {
	dir := machine(t) // root's files in it are the system's
	const unit = "/user/7/systemd/unit"
	must(t, os.MkdirAll(filepath.Dir(dir+unit), 0o755), os.WriteFile(dir+unit, []byte("text"), 0o644), os.Chown(dir+unit, 7, 7))
	must(t, os.WriteFile(dir+"/d/empty", nil, 0o644), os.Chown(dir+"/d/empty", 7, 7), Mounts{UID: 0}.CheckRun(dir), Mounts{UID: 7}.CheckRun(dir))
	must(t, os.Chown(dir+"/a", 7, 7), os.Chmod(dir+"/tmp", 0o777))
	for uid, path := range map[uint32]string{7: "/a", 0: "/tmp/a"} {
		if err := (Mounts{UID: uid}).CheckRun(dir); err == nil || !strings.Contains(err.Error(), dir+path) {
			t.Errorf("user %d: %v", uid, err)
		}
	}
}

func TestFindOwned(t *testing.T) {
	for name, c := range map[string]struct {
		file  string
		age   time.Duration // of the job
		found bool
	}{
		"an older input":   {"d/input", -time.Hour, true},
		"its own file":     {"d/input", time.Hour, false},
		"a user's setting": {".profile", -time.Hour, false},
	} {
		dir, err := os.MkdirTemp("/dev/shm", "test-")
		must(t, err)
		defer os.RemoveAll(dir)
		path := filepath.Join(dir, c.file)
		testenv.Root(t, "to give a file away")
		must(t, os.Mkdir(dir+"/d", 0o755), os.WriteFile(path, []byte("text"), 0o644), os.Chown(path, 7, 7))
		began := time.Now().Add(-c.age)
		if got := (Mounts{UID: 7}).FindOwned(began, dir); (got == path) != c.found {
			t.Errorf("%s: %q", name, got)
		}
		if got := (Mounts{UID: 8}).FindOwned(began, dir); got != "" {
			t.Errorf("%s: another user has %q", name, got)
		}
	}
}

func FuzzParseSharedMappings(f *testing.F) {
	f.Add("7f00-7f01 rw-s 00000000 00:19 12     /dev/shm/a b\n7f01-7f02 r--p 00000000 08:01 3 /lib/c\n")
	f.Fuzz(func(t *testing.T, maps string) {
		if list := parseSharedMappings(maps); len(list) > strings.Count(maps, "\n")+1 {
			t.Errorf("%d mappings in %q", len(list), maps)
		}
	})
}

func TestKeptFileMayVanishBeforeTheFreeze(t *testing.T) {
	s := &Survey{Kept: &jobstate.Kept{}, Files: []File{{Path: []byte("/tmp/sortAbc123"), Place: Machine, Kept: true, Mode: unix.S_IFREG | 0o600}}}
	for still, fits := range map[bool]bool{false: true, true: false} {
		if err := new(Sums).Alike(s, t.TempDir(), still); (err == nil) != fits {
			t.Errorf("frozen %v: %v", still, err)
		}
	}
}
