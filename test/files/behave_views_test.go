package files

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/test/harness"
	"github.com/unum-os/unum/test/harness/behave"
)

// viewLab has three storage nodes and a client. It shares /unum/shared over all protocols, with n1.
type viewLab struct {
	*harness.Cluster
	laptop string
	server string // the address of n3
	guest  string // the script that controls the NFS client
}

func (l viewLab) sub(name string, f func(viewLab)) {
	l.T.Run(name, func(t *testing.T) {
		l.Cluster = l.In(t)
		f(l)
	})
}

// TestViewsAndPairs tries the behaviours in each view of the file system, and each pair of features. They share a lab.
func TestViewsAndPairs(t *testing.T) {
	testenv.Declare(t, testenv.Full, testenv.Files)
	t.Parallel()
	c, laptop := harness.UpWithClient(t, 3)
	address := func(node string) string { return strings.Fields(c.Must("n1", "getent hosts "+node))[0] }
	scripts := t.TempDir()
	if err := os.CopyFS(scripts, os.DirFS("../testdata/nfs")); err != nil {
		t.Fatal(err)
	}
	l := viewLab{c, laptop, address("n3"), filepath.Join(scripts, "guest")}
	c.Must("n1", `set -e; install -d -o 1000 /unum/shared; UNUM share certificate >/run/ca.pem; UNUM key create >/run/key
		UNUM share add shared /unum/shared --s3 --webdav --nfs --any-port --no-root-squash --allow `+address("n1"))
	l.sub("pairs", viewLab.tryPairs)
	for _, v := range []struct {
		name string
		open func(viewLab) behave.View
	}{
		{"unix", func(viewLab) behave.View { return behave.View{Node: "n1", Dir: "/unum/unix"} }},
		{"session", viewLab.sessionView},
		{"transaction", func(l viewLab) behave.View { return behave.TxView(l.Cluster, "/unum/transaction") }},
		{"client", func(viewLab) behave.View { return behave.ClientView(laptop, "/unum/ana/client") }},
		{"connected", func(l viewLab) behave.View { return l.keptView("connected") }},
		{"offline", viewLab.offlineView},
		{"s3", viewLab.s3View}, // s3fs must list the bucket, and the next two leave names that XML cannot carry
		{"nfs", viewLab.nfsView},
		{"webdav", viewLab.webdavView},
	} {
		l.sub(v.name, func(l viewLab) { behave.Check(l.Cluster, v.open(l), "n2") })
	}
}

func (l viewLab) sessionView() behave.View {
	l.Must("n1", "UNUM volume create session && UNUM volume set session --semantics session")
	return behave.View{Node: "n1", Dir: "/unum/session", Differences: []string{"session"}}
}

// keptView is the client's view of a volume that allows offline work.
func (l viewLab) keptView(volume string) behave.View {
	l.OfflineVolume(volume, "true", l.laptop)
	return behave.ClientView(l.laptop, "/unum/"+volume)
}

func (l viewLab) offlineView() behave.View {
	v := l.keptView("offline")
	v.Differences = append(v.Differences, "offline")
	l.GoOffline(l.laptop, "offline")
	v.Publish = func() {
		l.Lab("heal")
		l.AwaitOffline(l.laptop, "offline", "connected")
	}
	return v
}

// mountNFS has a guest on n1 mount the share at the path that it has on the nodes, unless it has done so.
func (l viewLab) mountNFS() {
	testenv.Program(l.T, "/usr/lib/qemu/virtiofsd")
	testenv.Program(l.T, "/opt/unum-guest/bin/busybox")
	l.Must("n1", fmt.Sprintf(`%[1]s run mountpoint /unum/shared || { %[1]s boot %[2]s &&
		%[1]s run mount -i --mkdir -t nfs4 -o vers=4.2,addr=%[3]s %[3]s:/shared /unum/shared; }`, l.guest, l.TestBinary(), l.server))
}

func (l viewLab) nfsView() behave.View {
	l.mountNFS()
	return behave.View{Node: "n1", Dir: "/unum/shared/nfs", Through: append([]string{l.guest, "run"}, oneByOne...), Differences: []string{"nfs"}}
}

// oneByOne is for clients that upload a file at each close, also at that of another behaviour's child process,
// and for the guest, whose one emulated CPU would charge each behaviour with the time of the others.
var oneByOne = []string{"env", behave.SerialVariable + "=1"}

func (l viewLab) s3View() behave.View {
	testenv.Program(l.T, "s3fs")
	l.Must("n1", `set -e; . /run/key; mkdir /run/s3
		CURL_CA_BUNDLE=/run/ca.pem s3fs shared /run/s3 -o use_path_request_style,allow_other,url=https://`+l.server+":7402; ls /run/s3; mountpoint /run/s3")
	return behave.View{Node: "n1", Dir: "/run/s3/s3", Stored: "/unum/shared/s3", Through: oneByOne, Differences: []string{"http", "s3"},
		Publish: func() { l.Must("n1", "umount /run/s3") }}
}

func (l viewLab) webdavView() behave.View {
	testenv.Program(l.T, "mount.davfs")
	l.Must("n1", `set -e; . /run/key; mkdir /run/dav; mount -t tmpfs cache /var/cache/davfs2; echo trust_ca_cert /run/ca.pem >/run/davfs.conf
		echo $AWS_SECRET_ACCESS_KEY | mount.davfs -o conf=/run/davfs.conf,username=$AWS_ACCESS_KEY_ID https://`+l.server+":7403/shared/ /run/dav")
	return behave.View{Node: "n1", Dir: "/run/dav/webdav", Stored: "/unum/shared/webdav", Through: oneByOne, Differences: []string{"http", "webdav"},
		Publish: func() { l.Must("n1", "umount /run/dav") }}
}
