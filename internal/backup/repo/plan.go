package repo

import (
	"cmp"
	"context"
	"crypto/rand"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

// plan captures the cluster, and stores everything that a later run needs to finish the backup.
func (c *creator) plan(ctx context.Context) error {
	now := time.Now().UTC()
	id, err := c.nextID(ctx, now)
	if err != nil {
		return err
	}
	m := &Manifest{ID: id, Format: formatIndexed, Time: now, Cluster: c.cluster.ID(), Recipients: c.Recipients.hash,
		Contents: Archive{Dir: archiveDir(id, contentsName)}, Definitions: Archive{Dir: archiveDir(id, definitionsName)}}
	c.progress.Begin("taking snapshots", 0)
	// A failed run may have had the same ID, and its snapshot keeps the name while it is being deleted.
	state, err := c.cluster.Capture(ctx, c.snapshotPrefix()+id+"-"+strings.ToLower(rand.Text()[:4]), m.Encrypted())
	if err != nil {
		return err
	}
	slices.SortFunc(state.Snapshots, func(a, b Snapshot) int { return cmp.Compare(state.Paths[a.Number], state.Paths[b.Number]) })
	c.snapshots, m.Skipped, m.Lost = append(c.snapshots, state.Snapshots...), state.Skipped, len(state.Lost)
	table := &contents{ID: id, Mount: state.Mount, Definitions: checksum(state.Definitions), Lost: state.Lost}
	for _, s := range state.Snapshots {
		base, err := c.base(ctx, s)
		if err != nil {
			return err
		}
		next := Archive{Dir: archiveDir(id, volumeName(s.Number)), Snapshot: s.Name, Taken: s.Time}
		chain := Chain{Number: s.Number, Files: s.Files, Bytes: s.Bytes, Archives: append(base, next)}
		if c.latest.omits(s.Number) { // the cause has probably stayed
			chain.allowOmissions()
		}
		m.Chains = append(m.Chains, chain)
		table.Volumes = append(table.Volumes, Volume{Number: s.Number, Name: s.Volume, Path: []byte(state.Paths[s.Number]), Taken: s.Time})
	}
	if !table.valid() {
		return errs.E(errs.Unavailable, "", "", "the mount point of a volume cannot be determined now").WithRemedy("unum volume list")
	}
	if err := c.writeBytes(ctx, &m.Contents, encode(table), maxManifest); err != nil {
		return err
	}
	if err := c.writeBytes(ctx, &m.Definitions, state.Definitions, maxDefinitions); err != nil {
		return err
	}
	if err := c.savePlan(ctx, m); err != nil {
		return err
	}
	c.pending = m
	return nil
}

// nextID returns the time as an ID, or a later one if that would not follow all IDs in use.
func (c *creator) nextID(ctx context.Context, now time.Time) (string, error) {
	written, err := c.ids(ctx, dataDir, "/")
	if err != nil {
		return "", err
	}
	finished, err := c.backups(ctx)
	next := now.Format(idLayout)
	for _, id := range append(written, finished...) {
		t, _ := time.Parse(idLayout, id) // ids returns only valid ones
		next = max(next, t.Add(time.Second).Format(idLayout))
	}
	return next, err
}

// base returns the chain that a volume's next archive extends, or nothing if that must be a full one.
func (c *creator) base(ctx context.Context, s Snapshot) ([]Archive, error) {
	if c.latest == nil || c.Full {
		return nil, nil
	}
	var why string
	switch chain := c.latest.chain(s.Number); {
	case c.latest.Cluster != c.cluster.ID():
		why = "another cluster made the last backup"
	case c.latest.Recipients != c.Recipients.hash:
		why = "the recipients have changed"
	case chain == nil:
		why = "the last backup does not have it"
	case chain.Omitted != nil:
		why = "the last backup lacks some of its files"
	case c.volumeWith(s.Number, chain.last()) == "":
		why = "the snapshot of the last backup is gone"
	case len(chain.Archives) >= cmp.Or(c.FullEvery, DefaultChain):
		why = fmt.Sprintf("its last full backup was %d backups ago", len(chain.Archives))
	default:
		err := c.intact(ctx, c.known, chain.Archives)
		if !isDamage(err) {
			return slices.Clone(chain.Archives), err
		}
		why = err.Error()
	}
	c.progress.Notef("volume %s is backed up in full: %s", s.Volume, why)
	return nil, nil
}
