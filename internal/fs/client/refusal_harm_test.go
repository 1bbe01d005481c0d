package client

import (
	"errors"
	"syscall"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/testenv"
	"github.com/unum-os/unum/internal/fs/client/authors"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// shell returns a program outside jobs, with a committed file.
func (n *jobNode) shell(name string) *tenant {
	d, err := n.node.Mkdir(n.ctx, who, ids.RootInode, name, 0o755)
	n.ok(err)
	f, o, err := n.node.Create(n.ctx, who, d.Attr.Ino, "data", 0o644, syscall.O_RDWR)
	n.ok(err)
	s := &tenant{req: who, dir: d.Attr.Ino, file: f.Attr.Ino, fh: o.Handle}
	n.ok(n.put(s, "old"))
	n.ok(n.node.Settle(n.ctx))
	return s
}

// A program outside jobs loses a file or a lock. All its waiting calls must fail, and the job beside it loses nothing.
func TestLossOutsideJobsSparesJobs(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	t.Parallel()
	for name, lock := range map[string]bool{"file": false, "lock": true} {
		t.Run(name, func(t *testing.T) {
			n := newJobNode(t)
			n.harmed = true
			contested := n.shell("contested")
			if lock {
				n.ok(n.node.SetLock(n.ctx, who, contested.file, contested.fh, tenantLock, false))
			}
			synced, written, renamed, direct := n.shell("synced"), n.shell("written"), n.shell("renamed"), n.shell("direct")
			tmp, opened, err := n.node.Tmpfile(n.ctx, who, direct.dir, 0o644, syscall.O_RDWR)
			n.ok(err)
			upload, standing := &tenant{req: who, file: tmp.Attr.Ino, fh: opened.Handle}, n.node.Standing(direct.file)
			var shared, own Writers
			n.node.AddWriter(&shared, who, n.long.file, 0)
			for _, w := range []*Writers{&shared, &own} {
				n.node.AddWriter(w, vfs.Request{}, n.long.file, n.long.fh)
			}
			batch, err := n.node.Begin(n.ctx, 0)
			n.ok(err)
			if n.work(true); !lock {
				n.ok(n.put(contested, "new"))
			}
			for _, s := range []*tenant{synced, written, renamed, upload} {
				n.ok(n.put(s, "new"))
			}
			o, err := n.node.Open(n.ctx, who, direct.file, syscall.O_WRONLY|syscall.O_APPEND, false)
			n.ok(err)
			n.hub.away.Store(1 << 2)
			calls := map[string]<-chan error{"synchronous write": inBackground(func() error {
				defer n.node.Replied(vfs.OpWrite, direct.file)
				_, err := n.node.Write(n.ctx, who, direct.file, o.Handle, 0, []byte("new"), vfs.WriteInfo{Sync: true})
				return err
			})}
			calls["fsync"] = inBackground(func() error { return n.node.Fsync(n.ctx, who, synced.file, synced.fh, false) })
			for _, name := range []string{"fsync without a handle", "another one"} {
				calls[name] = inBackground(func() error { return n.node.Fsync(n.ctx, who, synced.file, 0, false) })
			}
			calls["publication"] = inBackground(func() error {
				_, err := n.node.Publish(n.ctx, upload.file, direct.dir, "upload", server.Judged{})
				return err
			})
			n.cutOff()
			calls["write"] = inBackground(func() error { return n.put(written, "bad") })
			calls["rename"] = inBackground(func() error { return n.node.Rename(n.ctx, who, renamed.dir, "data", renamed.dir, "final", 0) })
			jobWrote := inBackground(func() error { return n.put(n.long, "new") })
			if n.expect(n.other, contested, "old", 1); lock {
				n.ok(n.other.SetLock(n.ctx, who, contested.file, 0, tenantLock, true))
			}
			n.heal()

			for call, done := range calls {
				if err := <-done; !errs.Has(err, errs.IO) {
					t.Errorf("%s across the loss: %v", call, err)
				}
			}
			n.refused(n.put(contested, "bad"), errs.IO)
			_, err = batch.Commit(n.ctx, 0, nil, []meta.Op{writeOp(written.file, "bad")})
			n.refused(err, errs.IO)
			if err := n.node.Secure(n.ctx, 1); !errors.Is(err, authors.ErrLost) || n.node.Losses() == 0 || n.node.Standing(direct.file).Losses == standing.Losses {
				t.Errorf("after the loss: %v, and a count of %d", err, n.node.Losses())
			}
			n.node.AddWriter(&own, who, n.long.file, 0) // a shell that joins later has lost nothing of the draft
			if shell, job := n.node.Spared(&shared, n.long.file), n.node.Spared(&own, n.long.file); shell || !job {
				t.Errorf("drafts may be published: the shell's %v, the job's %v", shell, job)
			}
			for _, s := range []*tenant{contested, synced, written, renamed, direct} {
				n.expect(n.other, s, "old", 1)
			}
			n.expect(n.other, n.shell("later"), "old", 1)
			n.ok(<-jobWrote)
			n.expectLongJob(2)
			n.start(n.kill(n.node))
			n.expectLongJob(2)
		})
	}
}

// A group's orderer is cut off within a batch. A migrated job and a shell on its node lose nothing.
func TestLossOfOrdererSparesPrograms(t *testing.T) {
	testenv.Declare(t, testenv.Quick, testenv.Files)
	n := newJobNode(t)
	n.long.opaque.Store(true)
	log := n.shell("log")
	n.node.Release(log.file, log.fh, 0, false)
	shell := n.shell("shell") // its commit ends the creator's use of the log
	log.req = vfs.Request{Pid: authors.OrdererThread}
	o, err := n.node.Open(n.ctx, log.req, log.file, syscall.O_WRONLY, false)
	n.ok(err)
	log.fh = o.Handle
	n.work(true)
	n.ok(n.put(log, "new"))
	n.ok(n.put(shell, "new"))
	n.cutOff()
	n.expect(n.other, log, "old", 1)
	n.heal()

	n.refused(n.node.Fsync(n.ctx, log.req, log.file, log.fh, false), errs.IO)
	n.ok(n.node.Fsync(n.ctx, who, shell.file, shell.fh, false))
	n.expect(n.other, log, "old", 1)
	n.expect(n.other, shell, "new", 1)
	n.expectLongJob(2)
}
