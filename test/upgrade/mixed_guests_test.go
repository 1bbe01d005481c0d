package upgrade

import (
	"encoding/binary"
	"fmt"
	"net/netip"
	"os"
	"testing"

	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/control/view"
	"github.com/unum-os/unum/test/harness"
)

func init() { harness.Workers["guest-writes"] = guestWritesWorker }

// guestWritesWorker reports each time that a tiny guest has written its disk args[0], until the file args[1] exists.
// It fails if the guest boots again, or complains that its disk or memory has changed.
func guestWritesWorker(args []string) int {
	const sector = 512
	var before harness.GuestMark
	return repeatUntil(args[1], func(int) (bool, error) {
		disk, err := os.Open(args[0])
		if err != nil {
			return false, err
		}
		defer disk.Close()
		b := make([]byte, 2*sector)
		if _, err := disk.ReadAt(b, sector); err != nil {
			return false, err
		}
		number := binary.LittleEndian.Uint32
		now, complaint := harness.GuestMark{Counter: number(b), Boot: number(b[4:])}, number(b[sector+4:])
		if complaint != 0 || before.Boot != 0 && now.Boot != before.Boot || now.Counter < before.Counter {
			return false, fmt.Errorf("the guest has written %+v after %+v; its complaint is %d", now, before, complaint)
		}
		written := now != before
		before = now
		return written, nil
	})
}

// virtualMachine is a guest that keeps writing and checking its disk.
type virtualMachine struct {
	guest  harness.VM
	first  view.VMJSON
	writes *progress
}

func (v *virtualMachine) start(m *mixedLab) {
	v.guest = m.TinyGuest("tiny")
	v.first = v.guest.AwaitState("n1", "running")
	v.guest.AwaitWrites(v.first.Node)
	// On any other node, the reader would keep recalling the guest's lease.
	v.writes = m.followScript("vm-"+v.first.Node, v.first.Node, m.worker("guest-writes", "/unum/tiny.img", m.dir+"/vm.stop"))
}

func (v *virtualMachine) check(m *mixedLab) {
	m.Must("n1", "touch "+m.dir+"/vm.stop")
	v.writes.awaitDone(m.T)
	if now := v.guest.AwaitState("n1", "running"); now.Job != v.first.Job || now.Node != v.first.Node {
		m.T.Errorf("the virtual machine was %+v, and is %+v", v.first, now)
	}
	m.Must("n2", "UNUM vm stop tiny") // the daemon can still talk to the QEMU that the release has started
}

func needNFSGuest(t *testing.T) {
	testenv.Program(t, "/usr/lib/qemu/virtiofsd")
	testenv.Program(t, "/opt/unum-guest/bin/busybox")
}

// nfsClient is Debian's kernel in an emulated machine. It appends to a file through a node's own address, and to another
// through a floating address.
type nfsClient struct{ writers []appender }

func (c *nfsClient) start(m *mixedLab) {
	if err := os.CopyFS(m.dir+"/nfs", os.DirFS("../testdata/nfs")); err != nil {
		m.T.Fatal(err)
	}
	guest, own := m.dir+"/nfs/guest", m.LabNodes()[0].Addr
	floating := own.As4()
	floating[3] = 241
	m.Must(connectedLaptop, guest+" boot "+m.TestBinary())
	for _, share := range []struct {
		name, flags string
		address     netip.Addr
	}{{"nfs-n1", "", own}, {"nfs-floating", "--address " + netip.AddrFrom4(floating).String(), netip.AddrFrom4(floating)}} {
		dir := "/unum/vol/" + share.name
		m.Must("n1", fmt.Sprintf("mkdir -m 777 %s && UNUM share add %s %[1]s --nfs --any-port --allow %[3]s/24 %s", dir, share.name, netip.PrefixFrom(own, 24).Masked().Addr(), share.flags))
		// The client would otherwise remember for a minute that the file which stops the writer is missing.
		m.AwaitSuccess(connectedLaptop, fmt.Sprintf("%s run mount -i --mkdir -t nfs4 -o vers=4.2,lookupcache=positive,addr=%s %[2]s:/%s %s", guest, share.address, share.name, dir))
		c.writers = append(c.writers, appender{m.followScript(share.name, connectedLaptop, guest+" run "+m.worker("append", dir+"/log")), dir + "/log"})
	}
}

func (c *nfsClient) check(m *mixedLab) {
	for _, w := range c.writers {
		w.finish(m)
	}
}
