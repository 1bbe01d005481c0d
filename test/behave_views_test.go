package test

import (
	"cmp"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
)

// A fileView is one way for programs to reach the files.
type fileView struct {
	node, dir   string   // where the programs work
	through     []string // the command that runs them
	asUser      bool     // they run as ana, and try only what she can do on ext4
	differences []string // files in testdata/views
	publish     func()   // brings the changes to the cluster
	stored      string   // the path of dir on a storage node, if it is another
}

// behavesIn tries the behaviours in a view, and looks at their results there and on a storage node.
func (c *cluster) behavesIn(v fileView, store string) {
	y := tally{c.t, readDifferences(c.t, v.differences...), map[difference]bool{}}
	known, err := json.Marshal(y.known)
	if err != nil {
		c.t.Fatal(err)
	}
	worker, names := "behave", []string(nil)
	for _, b := range behaviours {
		if selected(b.name) && !y.explains("omits", b.name, "") {
			names = append(names, b.name)
		}
	}
	if v.asUser {
		worker, names = "behave-user", c.unprivileged(v.node, names)
	}
	run := func(step, node string, through []string, what, dir string) []string {
		if len(names) == 0 {
			return nil
		}
		cmd := c.command(c.t.Context(), slices.Concat([]string{"lab", "exec", "--name", c.name, node, "--"}, through,
			[]string{"env", "UNUM_TEST_WORKER=" + worker, differencesVariable + "=" + string(known), c.self(), what, dir}, names)...)
		return y.judge(step, names, c.verdictsOf(step, cmd))
	}
	names = run("do", v.node, v.through, "do", v.dir)
	c.t.Logf("%d of %d behaviours have run to their end", len(names), len(behaviours))
	names = slices.DeleteFunc(names, func(name string) bool {
		return slices.ContainsFunc(behaviours, func(b behaviour) bool { return b.name == name && b.look == nil })
	})
	run("look", v.node, v.through, "look", v.dir)
	if v.publish != nil {
		v.publish()
	}
	run("look from "+store, store, nil, "look", cmp.Or(v.stored, v.dir))
	y.reportAbsent()
}

// unprivileged returns those of the behaviours that ana can show on ext4.
func (c *cluster) unprivileged(node string, names []string) (able []string) {
	plain := c.plain(node)
	c.must(node, "chown 1000 "+plain)
	defer c.must(node, "umount "+plain+" && rm -r "+plain)
	for _, v := range c.verdicts(node, "behave-user", append([]string{"do", plain}, names...)...) {
		if v.Wrong == "" {
			able = append(able, v.Name)
		}
	}
	if len(able) < len(names)/2 {
		c.t.Fatalf("only %d of %d behaviours need no root", len(able), len(names))
	}
	return able
}

func (c *cluster) txView(dir string) fileView {
	return fileView{node: "n1", dir: dir, through: []string{c.bin, "tx", "--"}, differences: []string{"transaction"}}
}

func clientView(node, dir string) fileView {
	return fileView{node: node, dir: dir, asUser: true, differences: []string{"client"}}
}

// viewLab has three storage nodes and a client. It shares /unum/shared over all protocols, with n1.
type viewLab struct {
	*cluster
	laptop string
	server string // the address of n3
	guest  string // the script that controls the NFS client
}

func (l viewLab) sub(name string, f func(viewLab)) {
	l.t.Run(name, func(t *testing.T) {
		l.cluster = l.in(t)
		f(l)
	})
}

// TestViewsAndPairs tries the behaviours in each view of the file system, and each pair of features. They share a lab.
func TestViewsAndPairs(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c, laptop := upWithClient(t, 3)
	address := func(node string) string { return strings.Fields(c.must("n1", "getent hosts "+node))[0] }
	scripts := t.TempDir()
	if err := os.CopyFS(scripts, os.DirFS("testdata/nfs")); err != nil {
		t.Fatal(err)
	}
	l := viewLab{c, laptop, address("n3"), filepath.Join(scripts, "guest")}
	c.must("n1", `set -e; install -d -o 1000 /unum/shared; UNUM share certificate >/run/ca.pem; UNUM key create >/run/key
		UNUM share add shared /unum/shared --s3 --webdav --nfs --any-port --no-root-squash --allow `+address("n1"))
	l.sub("pairs", viewLab.tryPairs)
	for _, v := range []struct {
		name string
		open func(viewLab) fileView
	}{
		{"unix", func(viewLab) fileView { return fileView{node: "n1", dir: "/unum/unix"} }},
		{"session", viewLab.sessionView},
		{"transaction", func(l viewLab) fileView { return l.txView("/unum/transaction") }},
		{"client", func(viewLab) fileView { return clientView(laptop, "/unum/ana/client") }},
		{"connected", func(l viewLab) fileView { return l.keptView("connected") }},
		{"offline", viewLab.offlineView},
		{"s3", viewLab.s3View}, // s3fs must list the bucket, and the next two leave names that XML cannot carry
		{"nfs", viewLab.nfsView},
		{"webdav", viewLab.webdavView},
	} {
		l.sub(v.name, func(l viewLab) { l.behavesIn(v.open(l), "n2") })
	}
}

func (l viewLab) sessionView() fileView {
	l.must("n1", "UNUM volume create session && UNUM volume set session --semantics session")
	return fileView{node: "n1", dir: "/unum/session", differences: []string{"session"}}
}

// keptView is the client's view of a volume that allows offline work.
func (l viewLab) keptView(volume string) fileView {
	l.offlineVolume(volume, "true", l.laptop)
	return clientView(l.laptop, "/unum/"+volume)
}

func (l viewLab) offlineView() fileView {
	v := l.keptView("offline")
	v.differences = append(v.differences, "offline")
	l.leaveWith(l.laptop, "offline")
	v.publish = func() {
		l.lab("heal")
		l.awaitOffline(l.laptop, "offline", "connected")
	}
	return v
}

// mountNFS has a guest on n1 mount the share at the path that it has on the nodes, unless it has done so.
func (l viewLab) mountNFS() {
	testenv.Program(l.t, "/usr/lib/qemu/virtiofsd")
	testenv.Program(l.t, "/opt/unum-guest/bin/busybox")
	l.must("n1", fmt.Sprintf(`%[1]s run mountpoint /unum/shared || { %[1]s boot %[2]s &&
		%[1]s run mount -i --mkdir -t nfs4 -o vers=4.2,addr=%[3]s %[3]s:/shared /unum/shared; }`, l.guest, l.self(), l.server))
}

func (l viewLab) nfsView() fileView {
	l.mountNFS()
	return fileView{node: "n1", dir: "/unum/shared/nfs", through: append([]string{l.guest, "run"}, oneByOne...), differences: []string{"nfs"}}
}

// oneByOne is for clients that upload a file at each close, also at that of another behaviour's child process,
// and for the guest, whose one emulated CPU would charge each behaviour with the time of the others.
var oneByOne = []string{"env", serialVariable + "=1"}

func (l viewLab) s3View() fileView {
	testenv.Program(l.t, "s3fs")
	l.must("n1", `set -e; . /run/key; mkdir /run/s3
		CURL_CA_BUNDLE=/run/ca.pem s3fs shared /run/s3 -o use_path_request_style,allow_other,url=https://`+l.server+":7402; ls /run/s3; mountpoint /run/s3")
	return fileView{node: "n1", dir: "/run/s3/s3", stored: "/unum/shared/s3", through: oneByOne, differences: []string{"http", "s3"},
		publish: func() { l.must("n1", "umount /run/s3") }}
}

func (l viewLab) webdavView() fileView {
	testenv.Program(l.t, "mount.davfs")
	l.must("n1", `set -e; . /run/key; mkdir /run/dav; mount -t tmpfs cache /var/cache/davfs2; echo trust_ca_cert /run/ca.pem >/run/davfs.conf
		echo $AWS_SECRET_ACCESS_KEY | mount.davfs -o conf=/run/davfs.conf,username=$AWS_ACCESS_KEY_ID https://`+l.server+":7403/shared/ /run/dav")
	return fileView{node: "n1", dir: "/run/dav/webdav", stored: "/unum/shared/webdav", through: oneByOne, differences: []string{"http", "webdav"},
		publish: func() { l.must("n1", "umount /run/dav") }}
}
