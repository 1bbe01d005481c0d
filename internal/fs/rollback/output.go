package rollback

import (
	"context"
	"fmt"
	"os"
	"slices"
	"syscall"

	"github.com/unum-os/unum/internal/base/clock"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/fs/vfs"
)

// The output files of queued jobs exist to be watched, and tasks may share one. While a job only appends to such a
// file, readers are no conflict. Another writer is none either: the file then stays as it is, and the resumed job
// appends its latest output again. A line in the file says so.

const (
	// outputName is an extended attribute of each file that the launcher of a tracked job has opened for output.
	outputName = meta.PrivatePrefix + "output"
	// outputFlag is a byte after the logs of a mark. It says that the job has appended to an output file.
	outputFlag = 1
)

// sharedName returns the extended attribute of a log which says that another process has written to an output file.
func sharedName(ino ids.Inode) string {
	return fmt.Sprintf("%sshared.%d", meta.PrivatePrefix, uint64(ino))
}

func marksOutput(mark []byte) bool { return len(mark)%8 == 1 }

// harmless reports whether a use of an inode with this mark concerns no log.
func harmless(mark []byte, how use) bool {
	return marksOutput(mark) && (how == wasRead || how == wasOpened)
}

// launching reports whether a thread is opening the files of a queued job. What it creates is not logged, because
// other tasks may use the same files and directories.
func launching(thread uint32) bool {
	name, _ := os.ReadFile(fmt.Sprintf("/proc/%d/comm", thread))
	return string(name) == jobstate.LauncherName+"\n"
}

// opensOutput reports whether a request of j, which may be nil, opens the job's output file.
func opensOutput(req vfs.Request, j *job, flags uint32) bool {
	return j != nil && flags&syscall.O_APPEND != 0 && launching(req.Pid)
}

func (t *Tree) declareOutput(ctx context.Context, ino ids.Inode) error {
	_, err := t.client.SwapTag(ctx, ino, outputName, []byte{1}, false)
	if errs.Has(err, errs.NotFound) {
		return nil
	}
	return err
}

func (t *Tree) isOutput(ctx context.Context, a *meta.Attr) (bool, error) {
	if !isFile(a) {
		return false, nil
	}
	value, err := t.client.Tag(ctx, a.Ino, outputName)
	return value != nil, err
}

// markOutput marks an output file, and only then reads its attributes again. Another writer's bytes are therefore
// either within the logged size or reported to the logs.
func (n *noting) markOutput(a *meta.Attr) error {
	if err := n.writeAll(entry{Kind: kindOutput, Ino: a.Ino}); err != nil {
		return err
	}
	if err := n.mark(a, true); err != nil {
		return err
	}
	now, err := n.alive(n.ctx, a.Ino)
	if now.Ino != 0 {
		*a = now
	}
	return err
}

// sharedBy returns how another process has used an output file of the log, or "".
func (p *plan) sharedBy(x *past) (string, error) {
	if !p.outputs[x.Ino] {
		return "", nil
	}
	return p.attribute(p.ctx, p.log, sharedName(x.Ino))
}

// compareOutputs finds the output files that stay as they are.
func (p *plan) compareOutputs() error {
	for _, x := range p.order {
		switch why, err := p.sharedBy(x); {
		case err != nil:
			return err
		case why == "":
		case len(x.pieces) > 0, // the job has also overwritten or removed the file, or could overwrite the other's bytes
			slices.ContainsFunc(p.held, func(h entry) bool { return h.Ino == x.Ino && h.Attr != nil }):
			p.doubts("%s", why)
		default:
			p.shared[x.Ino] = true
		}
	}
	return nil
}

// sharedMeanwhile returns how another process has used an output file while that was rolled back, or "".
func (p *plan) sharedMeanwhile() (string, error) {
	for _, x := range p.order {
		if why, err := p.sharedBy(x); err != nil || why != "" && !p.shared[x.Ino] {
			return why, err
		}
	}
	return "", nil
}

// Remark appends a line to the output files that the rollback of a log has left as they are.
func (t *Tree) Remark(ctx context.Context, log ids.Inode, b Back, line string) error {
	since, volumes := clock.Now(), map[ids.Volume]bool{}
	for _, ino := range b.Shared {
		a, err := t.alive(ctx, ino)
		if err == nil && isFile(&a) {
			volumes[ino.Volume()] = true
			err = t.appendLine(ctx, &a, line)
		}
		if err == nil { // another job's rollback must not remove the line
			err = t.tellMarked(ctx, ino, &job{followed: followed{Logs: []ids.Inode{log}}}, wasChanged, "for another job")
		}
		if err != nil && !errs.Has(err, errs.NotFound) {
			return errs.Wrap(err, "write to", t.shown(t.lastPath(ino), ino))
		}
	}
	return t.secure(ctx, volumes, since)
}

// appendLine first ends the file's last line, which the job may have left unfinished.
func (t *Tree) appendLine(ctx context.Context, a *meta.Attr, line string) error {
	last := []byte{'\n'}
	if a.Size > 0 {
		if _, err := t.direct.ReadAt(ctx, a.Ino, last, int64(a.Size-1)); err != nil {
			return err
		}
	}
	if last[0] != '\n' {
		line = "\n" + line
	}
	return t.direct.Append(ctx, a.Ino, []byte(line+"\n"))
}
