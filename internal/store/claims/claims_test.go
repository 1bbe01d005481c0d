package claims

import (
	"bytes"
	"encoding/hex"
	"os"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/store/erasure"
	"github.com/unum-os/unum/internal/store/placement"
)

func golden(t testing.TB) []byte {
	text, err := os.ReadFile("testdata/record.hex")
	if err != nil {
		t.Fatal(err)
	}
	b, err := hex.DecodeString(strings.Join(strings.Fields(string(text)), ""))
	if err != nil {
		t.Fatal(err)
	}
	return b
}

func TestRecordFormat(t *testing.T) {
	want := Record{Name: ids.BlockName{0: 7, 24: 1, 31: 8}, Claims: []Claim{
		{Volume: 5, Kind: erasure.Kind{Form: 4, Row: 2}, Changed: 9, Wanted: true},
		{Volume: Unknown, Used: 1<<40 | 3, Changed: 1<<40 | 4, Queued: true},
	}}
	if got, err := Decode(Stem(want.Name), golden(t)); err != nil || !reflect.DeepEqual(got, want) || !bytes.Equal(want.Encode(), golden(t)) {
		t.Errorf("decoded %+v, %v; encoded %x", got, err, want.Encode())
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(golden(f))
	f.Fuzz(func(t *testing.T, b []byte) {
		if r, err := Decode(ids.BlockName{}, b); err == nil && !bytes.Equal(r.Encode(), b) {
			t.Errorf("%x is encoded as %x", b, r.Encode())
		}
	})
}

func FuzzDecodeGeneration(f *testing.F) {
	g, stored := Generation{Run: 0x0102030405060708, Changes: 9}, "UNUMGEN1\x01\x02\x03\x04\x05\x06\x07\x08\x00\x00\x00\x00\x00\x00\x00\x09\xde\xde\x77\xb9"
	if got, err := DecodeGeneration([]byte(stored)); got != g || err != nil {
		f.Errorf("decoded %+v, %v; encoded %q", got, err, g.Encode())
	}
	f.Add([]byte(stored))
	f.Fuzz(func(t *testing.T, b []byte) {
		if g, err := DecodeGeneration(b); err == nil && !bytes.Equal(g.Encode(), b) {
			t.Errorf("%x is encoded as %x", b, g.Encode())
		}
	})
}

// Only the first claim on a new piece may be lost in a crash.
func TestWhichClaimsNeedASync(t *testing.T) {
	for _, tt := range []struct {
		what     string
		before   []Claim
		stored   bool
		critical bool
		want     []ids.Volume
	}{
		{"a new piece", nil, false, false, []ids.Volume{1}},
		{"a wanted piece", []Claim{{Volume: 2, Wanted: true}}, false, false, []ids.Volume{1, 2}},
		{"a repeated put", []Claim{{Volume: 1, Used: 1}}, true, false, []ids.Volume{1}},
		{"another volume's piece", []Claim{{Volume: 2, Used: 1}}, true, true, []ids.Volume{1, 2}},
		{"another volume's missing piece", []Claim{{Volume: 2, Used: 1}}, false, true, []ids.Volume{1, 2}},
		{"an unclaimed piece", nil, true, true, []ids.Volume{1, Unknown}},
	} {
		r := Record{Claims: tt.before}
		r.Use(1, erasure.Kind{}, tt.stored, 5)
		var got []ids.Volume
		for _, c := range r.Claims {
			got = append(got, c.Volume)
		}
		if r.Critical() != tt.critical || !slices.Equal(got, tt.want) {
			t.Errorf("%s: critical %v, with %+v", tt.what, r.Critical(), r.Claims)
		}
	}
}

// The buckets that a node holds and owes include every name for which its duty exists or changes.
func TestBucketsFollowDuties(t *testing.T) {
	table := func(nodes int, l erasure.Layout) *placement.Map {
		t := placement.Table{Copies: 2, Volumes: []placement.Volume{{ID: 1, Copies: 2, EC: l}}}
		for n := range ids.Node(nodes) {
			t.Nodes = append(t.Nodes, placement.Node{ID: n + 1, Weight: 1})
		}
		return placement.NewMap(t)
	}
	maps := []*placement.Map{table(5, erasure.Layout{}), table(6, erasure.Layout{}), table(6, erasure.Layout{K: 2, M: 1}), table(5, erasure.Layout{K: 2, M: 1})}
	for i, is := range maps {
		was := maps[(i+3)%4]
		held, moved, listed := Held(is, 1, 1), Moved(was, is, 1, 1), 0
		for b := range buckets {
			name := firstOf(b)
			if d := DutyOf(is, 1, 1, name); held.Has(name) != (d.Holds || d.Copy) {
				t.Fatalf("table %d, bucket %d: held %v with %+v", i, b, held.Has(name), d)
			} else if before := DutyOf(was, 1, 1, name); d != before && (d.Holds || d.Copy || before.Holds || before.Copy) && !moved.Has(name) {
				t.Fatalf("table %d, bucket %d has not moved, from %+v to %+v", i, b, before, d)
			}
		}
		rest := moved.From(firstOf(100))
		for r := range moved.Ranges(firstOf(100)) {
			for b := bucketOf(r.First); b <= bucketOf(r.Last); b++ {
				if listed++; !moved.has(b) || b < 100 {
					t.Fatalf("bucket %d is in a range", b)
				}
			}
		}
		for b := range buckets {
			if rest.has(b) {
				listed--
			}
		}
		if listed != 0 {
			t.Errorf("the ranges have %d buckets too many", listed)
		}
	}
}
