package criu

import (
	"encoding/binary"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"

	core "github.com/checkpoint-restore/go-criu/v8/crit/images/criu-core"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/mm"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/pagemap"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/pstree"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/siginfo"
	"github.com/checkpoint-restore/go-criu/v8/crit/images/vma"
	"golang.org/x/sys/unix"
	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// firstStandIn is the lowest PID of a stand-in: above those of the shim's threads and of CRIU.
	firstStandIn = 1000
	// standInID names the stand-in's kernel objects and pages. CRIU counts its own from 1.
	standInID = math.MaxInt32
	// standInPage is the address of its only page.
	standInPage = 1 << 20
	// privateArea is CRIU's status of an ordinary mapping that is private and anonymous.
	privateArea = 1 | 1<<9
	// taskAlive is CRIU's state of a process that is neither stopped nor a zombie.
	taskAlive = 1
	// siginfoSize is that of the kernel's siginfo_t, in bytes.
	siginfoSize = 128
)

const treeImage = "pstree.img"

// tree returns the head of the process tree's image and its entries, parents first.
func (im *Images) tree() (head []byte, ps []*pstree.PstreeEntry, err error) {
	e, head := im.open(treeImage)
	for p := new(pstree.PstreeEntry); e.next(p); p = new(pstree.PstreeEntry) {
		ps = append(ps, p)
	}
	if e.err == nil && len(ps) == 0 {
		e.err = errs.E(errs.Corrupt, "read image", treeImage, "the image has no processes")
	}
	return head, ps, e.err
}

// PIDs returns those of the processes that a restore creates.
func (im *Images) PIDs() (pids []int, err error) {
	_, ps, err := im.tree()
	for _, p := range ps {
		pids = append(pids, int(p.GetPid()))
	}
	return pids, err
}

// Disown turns children of the dump's root into its siblings. A restore needs one root, so all of them get a
// stand-in as their parent: an empty process that dies of a pending signal as soon as it is released.
// Process 1 of the namespace then inherits them.
func (im *Images) Disown(children []int) error {
	head, ps, err := im.tree()
	if err != nil {
		return err
	}
	root, used := ps[0].GetPid(), map[uint32]bool{}
	for _, p := range ps {
		for _, id := range append(p.GetThreads(), p.GetPid(), p.GetPgid(), p.GetSid()) {
			used[id] = true
		}
	}
	pid := uint32(firstStandIn)
	for used[pid] {
		pid++
	}
	tree := []proto.Message{&pstree.PstreeEntry{Pid: &pid, Ppid: new(uint32(0)), Pgid: &pid, Sid: ps[0].Sid, Threads: []uint32{pid}}}
	for _, p := range ps {
		if p.GetPid() == root || p.GetPpid() == root && slices.Contains(children, int(p.GetPid())) {
			p.Ppid = &pid
			err = errors.Join(err, im.forgetParentDeath(p.GetThreads()))
		}
		tree = append(tree, p)
	}
	return errors.Join(err, im.standIn(root, pid), im.write(treeImage, head, tree...))
}

// forgetParentDeath clears PR_SET_PDEATHSIG, which the stand-in's death would trigger. The real parent outlives the job.
func (im *Images) forgetParentDeath(threads []uint32) (err error) {
	for _, tid := range threads {
		err = errors.Join(err, derive(im, "core-%d.img", tid, tid, func(c *core.CoreEntry) {
			if t := c.GetThreadCore(); t != nil { // a zombie has none
				t.PdeathSig = nil
			}
		}))
	}
	return err
}

// standIn writes the images of a process that has the namespaces and credentials of another, and nothing else.
func (im *Images) standIn(like, pid uint32) error {
	hangup := binary.NativeEndian.AppendUint32(nil, uint32(unix.SIGHUP))
	hangup = append(hangup, make([]byte, siginfoSize-len(hangup))...)
	fs, err := os.ReadFile(im.Path(fmt.Sprintf("fs-%d.img", like)))
	return errors.Join(err,
		os.WriteFile(im.Path(fmt.Sprintf("fs-%d.img", pid)), fs, 0o600),
		os.WriteFile(im.Path(fmt.Sprintf("pages-%d.img", standInID)), make([]byte, os.Getpagesize()), 0o600),
		derive(im, "pagemap-%d.img", like, pid, func(h *pagemap.PagemapHead) { h.PagesId = new(uint32(standInID)) },
			&pagemap.PagemapEntry{Vaddr: new(uint64(standInPage)), CompatNrPages: new(uint32(1)), NrPages: new(uint64(1)), Flags: new(uint32(pagePresent))}),
		derive(im, "mm-%d.img", like, pid, func(m *mm.MmEntry) { // CRIU needs at least one page
			m.Aios, m.Vmas = nil, []*vma.VmaEntry{{Start: new(uint64(standInPage)), End: new(uint64(standInPage + os.Getpagesize())), Pgoff: new(uint64(0)), Shmid: new(uint64(0)),
				Prot: new(uint32(unix.PROT_READ | unix.PROT_WRITE)), Flags: new(uint32(unix.MAP_PRIVATE | unix.MAP_ANONYMOUS)), Status: new(uint32(privateArea)), Fd: new(int64(-1))}}
		}),
		derive(im, "ids-%d.img", like, pid, func(ids *core.TaskKobjIdsEntry) {
			own := new(uint32(standInID))
			ids.VmId, ids.FilesId, ids.FsId, ids.SighandId = own, own, own, own
		}),
		derive(im, "core-%d.img", like, pid, func(c *core.CoreEntry) {
			task, thread := c.GetTc(), c.GetThreadCore()
			c.Tc = &core.TaskCoreEntry{TaskState: new(uint32(taskAlive)), ExitCode: new(uint32(0)), Personality: new(task.GetPersonality()),
				Flags: new(task.GetFlags()), BlkSigset: new(uint64(0)), Comm: new("unum-restore"), Timers: task.GetTimers(), Rlimits: task.GetRlimits(), Sigactions: task.GetSigactions(),
				SignalsS: &siginfo.SignalQueueEntry{Signals: []*siginfo.SiginfoEntry{{Siginfo: hangup}}}}
			for _, action := range c.Tc.Sigactions {
				action.Sigaction, action.Flags = new(uint64(0)), new(uint64(0)) // SIG_DFL
			}
			if timers := c.Tc.Timers; timers != nil {
				timers.Posix = nil
			}
			c.ThreadCore = &core.ThreadCoreEntry{FutexRla: new(uint64(0)), FutexRlaLen: new(uint32(0)), BlkSigset: new(uint64(0)),
				Creds: thread.GetCreds(), SignalsP: &siginfo.SignalQueueEntry{}}
		}))
}

// derive writes the image of process to: the edited first entry of the image of process from, and more entries.
func derive[E any, M interface {
	*E
	proto.Message
}](im *Images, format string, from, to uint32, edit func(M), more ...proto.Message) error {
	e, head := im.open(fmt.Sprintf(format, from))
	m := M(new(E))
	if !e.next(m) {
		return errors.Join(e.err, errs.E(errs.Corrupt, "read image", e.name, "the image has no entry"))
	}
	edit(m)
	return im.write(fmt.Sprintf(format, to), head, append([]proto.Message{m}, more...)...)
}

func (im *Images) write(name string, image []byte, ms ...proto.Message) (err error) {
	for _, m := range ms {
		if image, err = appendEntry(image, m); err != nil {
			return err
		}
	}
	return os.WriteFile(im.Path(name), image, 0o600)
}
