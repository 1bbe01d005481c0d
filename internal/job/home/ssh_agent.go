package home

import (
	"bytes"
	"context"
	"path/filepath"
	"slices"

	"github.com/unum-os/unum/internal/auth/idmap"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/job/checkpoint"
	"github.com/unum-os/unum/internal/job/jobapi"
	"github.com/unum-os/unum/internal/job/proto"
)

// sshAgentsName is the directory in the root of the shared file system that has each user's forwarding sockets.
const sshAgentsName = ".agents"

// Forwarder is sockets.Service.
type Forwarder interface {
	Forward(ctx context.Context, dir ids.Inode, path string, user idmap.IDs, job ids.Job) (name string, err error)
}

// forwardSSHAgent points the job's SSH_AUTH_SOCK at a socket in the shared file system that forwards to the caller's
// agent. That path is valid on every node, so migration and restarts need not know of it.
func (r *run) forwardSSHAgent(ctx context.Context) error {
	cfg, path := &r.h.cfg, string(r.ask.SSHAgent)
	switch {
	case path == "":
		return nil
	case cfg.Shelf == nil || cfg.Sockets == nil:
		return checkpoint.ErrNoStore
	case !filepath.IsAbs(path) || len(path) > proto.MaxName || slices.Contains(r.ask.SSHAgent, 0):
		return errs.E(errs.Invalid, "", "", "the SSH agent's socket needs an absolute path of at most %d bytes", proto.MaxName)
	case r.ask.Transaction != "" || r.l.Program.IsWasm():
		return errs.E(errs.NotSupported, "", "", "--ssh-agent does not work in a transaction or with WebAssembly")
	}
	if !bytes.HasPrefix(r.ask.SSHAgent, []byte(jobapi.Tree)) {
		dir, ino, err := cfg.Shelf.UserDirInode(ctx, sshAgentsName, r.l.UID, r.l.GID)
		if err != nil {
			return err
		}
		name, err := cfg.Sockets.Forward(ctx, ino, path, r.l.As.Tree, r.l.Job)
		if err != nil {
			return errs.Wrap(err, "forward the SSH agent", path)
		}
		path = filepath.Join(dir, name)
	}
	prefix := []byte(proto.SSHAgentVariable + "=")
	env := slices.DeleteFunc(slices.Clone(r.l.Program.Env), func(e []byte) bool { return bytes.HasPrefix(e, prefix) })
	r.l.Program.Env = append(env, append(prefix, path...))
	return nil
}
