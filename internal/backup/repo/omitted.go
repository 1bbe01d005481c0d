package repo

import (
	"context"
	"errors"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/base/errs"
)

// maxOmitted bounds the list of a volume's omitted paths, in bytes.
const maxOmitted = 64 << 20

// ErrOmitted is the problem of a backup that has every volume, but not every file.
var ErrOmitted error = errs.E(errs.Corrupt, "", "", "partial: files that were unreadable or nested too deeply are left out")

func omittedDir(id string, number uint32) string {
	return archiveDir(id, volumeName(number)+"-omitted")
}

// omits reports whether a backup, which may be nil, has a volume without some of its files.
func (m *Manifest) omits(number uint32) bool {
	return m != nil && m.chain(number) != nil && m.chain(number).Omitted != nil
}

// allowOmissions turns a planned chain into one full archive that may lack files.
func (c *Chain) allowOmissions() {
	a := *c.last()
	a.Index, a.Size = "", 0
	c.Archives, c.Omitted = []Archive{a}, &Archive{Dir: omittedDir(a.writer(), c.Number)}
}

// sendReadable writes a chain of the unfinished backup. It allows omissions only after a failure,
// because the sender must then read every file twice.
func (c *creator) sendReadable(ctx context.Context, planned *Chain) (Chain, error) {
	chain := *planned
	err := c.send(ctx, &chain)
	lasting := isDamage(err) || errs.Has(err, errs.TooLong) || c.OmitUnreachable && errs.Has(err, errs.Unavailable)
	if planned.Omitted != nil || !errors.As(err, new(sourceError)) || !lasting {
		return chain, err
	}
	c.progress.Notef("%s; storing the rest of the volume in full", errs.Line(err))
	if err := c.lock.Check(ctx); err != nil {
		return chain, err
	}
	planned.allowOmissions() // saved first, or a resumed run would take the archive for a complete one
	if err := c.savePlan(ctx, c.pending); err != nil {
		return chain, err
	}
	return c.sendReadable(ctx, planned)
}

// finishedChain reports whether an interrupted run has stored a chain's last archive and its list of omissions.
func (c *creator) finishedChain(ctx context.Context, chain *Chain) (bool, error) {
	done, err := c.finished(ctx, chain.last())
	if done && chain.Omitted != nil {
		return c.finished(ctx, chain.Omitted)
	}
	return done, err
}

// sendOmitting writes a full archive, and then the list of what it lacks, if anything.
func (c *creator) sendOmitting(ctx context.Context, volume string, chain *Chain) error {
	if err := c.lock.Check(ctx); err != nil {
		return err
	}
	if err := c.removeAll(ctx, chain.Omitted.Dir); err != nil { // an earlier run's list must not pass for this one's
		return err
	}
	var list omissions
	stream := c.cluster.Send(ctx, volume, chain.last().Snapshot, "", func(path string) {
		c.progress.Notef("left out of volume %s: %s", volume, Abbreviate(path))
		list.add(path)
	})
	if err := c.write(ctx, chain.last(), stream, &list); err != nil {
		return err
	}
	if len(list) == 0 {
		chain.Omitted = nil
		return nil
	}
	return c.writeBytes(ctx, chain.Omitted, list, maxOmitted)
}

// omissions is a list of paths, each followed by a zero byte. The empty path stands for those that did not fit.
type omissions []byte

func (o *omissions) add(path string) {
	switch {
	case len(*o) > 1 && (*o)[len(*o)-2] == 0:
	case len(*o)+len(path)+1 < maxOmitted:
		*o = append(append(*o, path...), 0)
	default:
		*o = append(*o, 0)
	}
}

// Abbreviate shortens a path that no program could open, for a message.
func Abbreviate(path string) string {
	if len(path) < unix.PathMax {
		return path
	}
	return path[:unix.NAME_MAX] + "..."
}

// Omitted returns the files and trees of a volume that the backup lacks. A final "" means that there are more.
// Class Corrupt: damage has cost the list, or the proof that the backup has all files.
func (b *Backup) Omitted(ctx context.Context, v Volume) ([]string, error) {
	if !b.omits(v.Number) {
		return nil, b.proveWhole(ctx, v)
	}
	list, err := b.repo.readBytes(ctx, *b.chain(v.Number).Omitted, b.keys, maxOmitted)
	if err != nil {
		return nil, err
	}
	return strings.Split(strings.TrimSuffix(string(list), "\x00"), "\x00"), nil
}

// proveWhole is an error if a volume for which the backup has no list of omitted files lacks files, or might.
func (b *Backup) proveWhole(ctx context.Context, v Volume) error {
	chain := b.Archives(v)
	if len(chain) != 1 { // no increment builds on an archive that lacks files, and Has reports a missing chain
		return nil
	}
	x, err := b.repo.indexOrListing(ctx, chain[0])
	if err != nil {
		return err
	}
	switch s, err := b.repo.readSeal(ctx, x, b.keys); {
	case err != nil:
		return err
	case s != nil && s.Omits:
		return errs.E(errs.Corrupt, "", "", "backup %s lacks files of volume %s, and their list is lost", b.ID, v.Name)
	case s == nil && b.manifestLost:
		return errs.E(errs.Corrupt, "", "", "backup %s has lost its manifest, so whether it has all files of volume %s is unknown", b.ID, v.Name)
	}
	return nil
}
