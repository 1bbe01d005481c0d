package repo

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/backup/dest"
	"github.com/unum-os/unum/internal/base/errs"
)

const (
	// DefaultChain is the number of archives after which a volume is backed up in full again.
	DefaultChain = 30
	// fileOverhead is about how many bytes of headers and padding an archive needs for each file.
	fileOverhead = 1792
	// cleanupLimit bounds the deletion of snapshots at the end of a run.
	cleanupLimit = 5 * time.Minute
)

// CreateOptions control Create.
type CreateOptions struct {
	Recipients Recipients
	FullEvery  int  // the longest chain; 0 means DefaultChain
	Full       bool // start new chains
	New        bool // accept that the destination's earlier backups are gone
	Adopt      bool // take over another cluster's repository

	AppendOnly bool // from now on, neither replace nor delete an object

	OmitUnreachable bool // treat files whose nodes are down as lost
}

// creator is one run of Create.
type creator struct {
	*Repository
	CreateOptions
	cluster   Cluster
	config    config
	lock      dest.Lock
	latest    *Manifest  // the newest readable backup, or nil
	pending   *Manifest  // the backup that a later run could resume, or nil
	snapshots []Snapshot // the cluster's
	known     results
}

// Create backs up a cluster. It first finishes an interrupted backup, and then adds an increment to it,
// so that the result is never older than the call. A volume that cannot be read is an error, but the others are saved.
// If only files were left out, Create returns the manifest together with ErrOmitted.
func (r *Repository) Create(ctx context.Context, cluster Cluster, o CreateOptions) (*Manifest, error) {
	c := &creator{Repository: r, CreateOptions: o, cluster: cluster, known: results{}}
	if err := c.claim(ctx); err != nil {
		return nil, err
	}
	defer c.lock.Close()
	if err := c.inspect(ctx); err != nil {
		return nil, err
	}
	defer func() {
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), cleanupLimit)
		defer cancel()
		if err := c.dropSnapshots(ctx); err != nil {
			c.progress.Notef("unneeded snapshots remain until the next backup: %s", errs.Line(err))
		}
	}()
	for _, step := range []func(context.Context) error{c.resume, c.dropSnapshots, c.plan, c.finish} {
		if err := step(ctx); err != nil {
			return nil, err
		}
	}
	return c.latest, c.latest.partial()
}

// inspect finds the latest and the unfinished backup.
func (c *creator) inspect(ctx context.Context) error {
	ids, err := c.backups(ctx)
	if err != nil {
		return err
	}
	for _, id := range slices.Backward(ids) {
		if c.latest, err = c.manifest(ctx, id); err == nil {
			break
		} else if !isDamage(err) {
			return err
		}
		c.progress.Notef("%v", err)
	}
	if c.pending, err = c.Unfinished(ctx); err != nil {
		return err
	}
	if m := cmp.Or(c.pending, c.latest); m != nil && m.Encrypted() && c.Recipients.hash == "" {
		return errs.E(errs.Invalid, "", "", "its backups are encrypted, and this one would not be").WithRemedy("add --recipient, or choose another destination")
	}
	return nil
}

// dropSnapshots deletes this repository's snapshots, except those of the latest and the unfinished backup.
func (c *creator) dropSnapshots(ctx context.Context) (err error) {
	if c.snapshots, err = c.cluster.Snapshots(ctx); err != nil {
		return err
	}
	for _, s := range c.snapshots {
		if !strings.HasPrefix(s.Name, c.snapshotPrefix()) || c.latest.madeOf(s) || c.pending.madeOf(s) {
			continue
		}
		if err := c.lock.Check(ctx); err != nil { // the snapshot could be a successor's
			return err
		}
		if err := c.cluster.DeleteSnapshot(ctx, s.Volume, s.Name); err != nil && !errs.Has(err, errs.NotFound) {
			return err
		}
	}
	return nil
}

// madeOf reports whether a backup, which may be nil, holds the state of a snapshot.
func (m *Manifest) madeOf(s Snapshot) bool {
	return m != nil && m.chain(s.Number) != nil && m.chain(s.Number).last().SnapshotID() == s.Snapshot
}

// volumeWith returns the name of a volume if it still has an archive's snapshot, and otherwise "".
func (c *creator) volumeWith(number uint32, a *Archive) string {
	for _, s := range c.snapshots {
		if s.Number == number && s.Snapshot == a.SnapshotID() {
			return s.Volume
		}
	}
	return ""
}

// resume finishes or discards an interrupted backup.
func (c *creator) resume(ctx context.Context) (err error) {
	m := c.pending
	if m == nil {
		return nil
	}
	if c.snapshots, err = c.cluster.Snapshots(ctx); err != nil {
		return err
	}
	why, err := c.obstacle(ctx, m)
	if err != nil {
		return err
	}
	if why != "" {
		c.progress.Notef("discarding the unfinished backup %s: %s", m.ID, why)
		return c.discard(ctx)
	}
	c.progress.Notef("resuming backup %s; the changes since then follow as another backup", m.ID)
	if err = c.finish(ctx); err == nil {
		c.Full = false
	} else if c.appendOnly && errs.Has(err, errs.Exists) && c.pending != nil { // a damaged object cannot be replaced
		c.progress.Notef("discarding the unfinished backup %s: %s", m.ID, errs.Line(err))
		return c.discard(ctx)
	} else if c.pending == nil && !errs.Has(err, errs.Busy) {
		c.progress.Notef("%s", errs.Line(err))
		return nil
	}
	return err
}

// obstacle says why an unfinished backup cannot be resumed, or returns "".
func (c *creator) obstacle(ctx context.Context, m *Manifest) (string, error) {
	if m.Format < formatIndexed {
		return "it was started in a format that this release only reads", nil
	}
	if m.Cluster != c.cluster.ID() || m.Recipients != c.Recipients.hash || c.Full && !m.Full() {
		return "it was started with other options or by another cluster", nil
	}
	err := c.intact(ctx, c.known, slices.DeleteFunc(m.archives(), func(a Archive) bool { return a.Index == "" }))
	if isDamage(err) {
		return err.Error(), nil
	}
	return "", err
}

// discard removes the unfinished backup.
func (c *creator) discard(ctx context.Context) error {
	if err := c.lock.Check(ctx); err != nil {
		return err
	}
	if err := c.removeAll(ctx, dataDir+c.pending.ID+"/"); err != nil {
		return err
	}
	c.pending = nil
	return c.removeAll(ctx, unfinishedName)
}

// finish writes the volumes of the unfinished backup, and then its manifest.
func (c *creator) finish(ctx context.Context) error {
	m := new(*c.pending)
	m.Chains = nil
	var unread error
	for i := range c.pending.Chains {
		switch chain, err := c.sendReadable(ctx, &c.pending.Chains[i]); {
		case err == nil:
			m.Chains = append(m.Chains, chain)
		case hopeless(err):
			m.Failed, unread = append(m.Failed, chain.Number), errors.Join(unread, err)
		default:
			return err
		}
	}
	if len(m.Chains) == 0 {
		return errors.Join(unread, c.discard(ctx))
	}
	if err := c.intact(ctx, c.known, m.archives()); err != nil {
		return err
	}
	if err := c.lock.Check(ctx); err != nil {
		return err
	}
	if err := c.save(ctx, manifestName(m.ID), m, maxManifest); err != nil {
		return err
	}
	c.latest, c.pending = m, nil
	if err := c.endPlan(ctx, m.ID); err != nil {
		return err
	}
	for _, number := range m.Failed {
		unread = errors.Join(unread, c.removeAll(ctx, archiveDir(m.ID, volumeName(number))))
	}
	return errs.Wrap(unread, "backup "+m.ID+" is partial", "")
}

// hopeless reports whether sending the same snapshot would fail again, as for a file with lost content.
func hopeless(err error) bool {
	return errors.As(err, new(sourceError)) && (isDamage(err) || errs.Has(err, errs.Invalid) || errs.Has(err, errs.NotFound) || errs.Has(err, errs.TooLong))
}

// send writes the last archive of a chain.
func (c *creator) send(ctx context.Context, chain *Chain) error {
	a := chain.last()
	if done, err := c.finishedChain(ctx, chain); done || err != nil {
		return err
	}
	volume, since := c.volumeWith(chain.Number, a), ""
	for _, needed := range chain.Archives[max(0, len(chain.Archives)-2):] {
		if c.volumeWith(chain.Number, &needed) == "" {
			return sourceError{errs.E(errs.NotFound, "", "", "snapshot %s or its volume was deleted", needed.Snapshot)}
		}
	}
	if n := len(chain.Archives); n > 1 {
		since = chain.Archives[n-2].Snapshot
		c.progress.Begin("volume "+volume+", changes", 0)
	} else {
		c.progress.Begin("volume "+volume+", full", chain.Bytes+chain.Files*fileOverhead)
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	if chain.Omitted != nil {
		return c.sendOmitting(ctx, volume, chain)
	}
	return c.write(ctx, a, c.cluster.Send(ctx, volume, a.Snapshot, since, nil), new(omissions))
}
