package mirrors

import (
	"bytes"
	"strings"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/fs/meta"
	"github.com/unum-os/unum/internal/site/sitelink"
)

func TestKeptStates(t *testing.T) {
	name := func(at int64) string { return newName(time.Unix(at, 0), "aaaaaaaa") }
	old, shown, next := name(1), name(2), name(3)
	one, two := gaps{Inodes: []ids.Inode{7}}, gaps{Inodes: []ids.Inode{7, 8}}
	for _, c := range []struct {
		what, shown, base string
		lacking, omitted  gaps
		want              string
	}{
		{what: "an increment", shown: shown, base: shown},
		{what: "the first copy", omitted: one},
		{what: "a failback", shown: unsentPrefix + "x", base: old},
		{what: "a source that was created again", shown: shown, want: replacedPrefix},
		{what: "a source that was rolled back", shown: shown, base: old, want: replacedPrefix},
		{what: "a source that cannot continue from an incomplete state", shown: incompleteName(shown), lacking: one, want: replacedPrefix},
		{what: "a lost file", shown: shown, base: shown, omitted: one, want: beforeLossPrefix},
		{what: "the same lost file", shown: incompleteName(shown), base: incompleteName(shown), lacking: two, omitted: one},
		{what: "another lost file", shown: incompleteName(shown), base: incompleteName(shown), lacking: one, omitted: two, want: beforeLossPrefix},
	} {
		kept := keptName(c.shown, c.lacking, &pullReply{Transfer: transfer{Base: c.base, Target: next}, Gaps: c.omitted})
		if !strings.HasPrefix(kept, c.want) || (kept == "") != (c.want == "") {
			t.Errorf("%s: kept as %q, want %q", c.what, kept, c.want)
		}
		h := history{{ID: 1, Name: kept}, {ID: 2, Name: next}}
		if gone := h.expired(2, keepAll, time.Now()); len(gone) > 0 || len(h.sent()) != 1 {
			t.Errorf("%s: snapshot %q can expire", c.what, kept)
		}
	}
}

func TestIncompleteStatesExpireButAreNoBase(t *testing.T) {
	first := meta.Snapshot{ID: 1, Name: incompleteName(newName(time.Unix(1, 0), "aaaaaaaa"))}
	h := history{first, {ID: 2, Name: newName(time.Unix(2, 0), "aaaaaaaa")}}
	if gone := h.expired(2, keepAll, time.Now()); len(gone) != 1 || len(h.sent()) != 1 {
		t.Errorf("expired: %q; bases: %v", gone, h.sent())
	}
}

// The link gives all errors of the source one class, but only some are worth a resumption.
func TestDamageIsRecognizedAcrossTheLink(t *testing.T) {
	for class, want := range map[errs.Class]bool{errs.IO: true, errs.Corrupt: true, errs.Unavailable: false} {
		var link bytes.Buffer
		if err := sitelink.Send(&link, nil, errs.E(class, "read", "f", "it has failed")); err != nil {
			t.Fatal(err)
		}
		if err := errs.Wrap(sitelink.Receive(&link, nil), "update", "f"); isDamage(err) != want || !errs.Has(err, errs.Unavailable) {
			t.Errorf("class %v: %v counts as damage: %v", class, err, !want)
		}
	}
}
