package mirrors

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/archive"
	"github.com/unum-os/unum/internal/fs/meta"
)

// A transfer leaves out the files whose content the source has lost. Its result is an incomplete state, which gets
// another name than the source's snapshot, so that nobody builds on it without knowing what it lacks, such as a
// former source after a promotion.

const (
	// gapsXattr is an attribute of a mirror's root, with the gaps of an incomplete state. A source cannot set it.
	gapsXattr = "trusted.mirror-gaps"
	// maxGaps bounds the files that a state can lack, so that their numbers fit into gapsXattr.
	maxGaps = 5000
	// maxNamed bounds the files or volumes that one message names.
	maxNamed = 10
	// maxNamedPath bounds the characters of each path in such a message.
	maxNamedPath = 200
)

// gaps lists the files that an incomplete state lacks.
type gaps struct {
	State  string      `cbor:"1,keyasint,omitempty"` // its name
	Inodes []ids.Inode `cbor:"2,keyasint,omitempty"` // the source's numbers, sorted
	Paths  []string    `cbor:"3,keyasint,omitempty"` // of the first few
}

// findGaps reads what a transfer would send, at the source.
func findGaps(ctx context.Context, src archive.Source, target meta.Snapshot, since *meta.Snapshot) (g gaps, err error) {
	g.State = incompleteName(target.Name)
	err = archive.FindLost(ctx, src, target, since, func(ino ids.Inode, path string) error {
		i, known := slices.BinarySearch(g.Inodes, ino)
		if known {
			return nil
		}
		if g.Inodes = slices.Insert(g.Inodes, i, ino); len(g.Paths) < maxNamed {
			g.Paths = append(g.Paths, fmt.Sprintf("%.*s", maxNamedPath, path))
		}
		if len(g.Inodes) > maxGaps {
			return errs.E(errs.IO, "", "", "the source has lost the content of more than %d files, such as %q", maxGaps, g.Paths[0]).
				WithRemedy("at that site: sudo unum fsck, which lists them; restore or remove them")
		}
		return nil
	})
	return g, err
}

// readGaps returns what a view of a mirror lacks of a state, or the zero value if the view has no record for that state.
func readGaps(v meta.View, volume ids.Volume, state string) (g gaps, err error) {
	if !isIncomplete(state) {
		return gaps{}, nil
	}
	value, err := v.GetXattr(volume.Root(), gapsXattr)
	if errs.Has(err, errs.NoData) {
		return gaps{}, nil
	} else if err != nil {
		return gaps{}, err
	}
	if err = wire.Unmarshal(value, &g); err != nil || g.State != state {
		return gaps{}, err
	}
	return g, nil
}

// writeGaps records the gaps of an incomplete state in the live files.
func (u *updater) writeGaps(ctx context.Context, g gaps) error {
	if g.State == "" {
		return nil
	}
	return u.cfg.Files.SetXattr(ctx, u.volume.ID.Root(), gapsXattr, wire.MustMarshal(g), false)
}

// validFor checks the gaps that a source has announced with a transfer.
func (g gaps) validFor(t transfer) bool {
	if !isIncomplete(t.Target) {
		return g.State == "" && len(g.Inodes) == 0
	}
	return g.State == t.Target && len(g.Inodes) > 0 && len(g.Inodes) <= maxGaps && len(g.Paths) <= min(maxNamed, len(g.Inodes)) && slices.IsSorted(g.Inodes)
}

// exceeds reports whether g lacks a file that earlier does not.
func (g gaps) exceeds(earlier gaps) bool {
	return slices.ContainsFunc(g.Inodes, func(ino ids.Inode) bool {
		_, found := slices.BinarySearch(earlier.Inodes, ino)
		return !found
	})
}

// describe returns a predicate for the mirror, or "" if it lacks nothing.
func (g gaps) describe() string {
	if len(g.Inodes) == 0 {
		return ""
	}
	var names []string
	for _, path := range g.Paths {
		names = append(names, fmt.Sprintf("%.*q", maxNamedPath, path))
	}
	if more := len(g.Inodes) - len(names); more > 0 {
		names = append(names, fmt.Sprint(more, " more"))
	}
	return "lacks files whose content the source has lost: " + strings.Join(names, ", ")
}
