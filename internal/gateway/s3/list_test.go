package s3

import (
	"fmt"
	"math/rand/v2"
	"net/url"
	"slices"
	"strings"
	"testing"
)

type listResult struct {
	Contents                          []listedObject
	Groups                            []string `xml:"CommonPrefixes>Prefix"`
	IsTruncated                       bool
	NextMarker, NextContinuationToken string
}

func (f fixture) list(query string) (l listResult) {
	f.Helper()
	f.decode(f.want("200", "GET /b?"+query, ""), &l)
	return l
}

// keys merges a page's keys and common prefixes, each of which must be sorted.
func (f fixture) keys(l listResult) (keys []string) {
	f.Helper()
	for _, o := range l.Contents {
		keys = append(keys, o.Key)
	}
	if !slices.IsSorted(keys) || !slices.IsSorted(l.Groups) {
		f.Fatalf("not in order: %q, %q", keys, l.Groups)
	}
	return slices.Sorted(slices.Values(append(keys, l.Groups...)))
}

func (f fixture) keysAre(query string, want ...string) {
	f.Helper()
	if got := f.keys(f.list(query)); !slices.Equal(got, want) {
		f.Fatalf("%s: keys %q, want %q", query, got, want)
	}
}

// TestListingMatchesSortedKeys compares paged listings of a random tree with a sorted list of its keys.
// The names consist of characters on both sides of the slash.
func TestListingMatchesSortedKeys(t *testing.T) {
	f := setUp(t)
	random := rand.New(rand.NewPCG(1, 2))
	var keys []string
	var grow func(dir string, depth int)
	grow = func(dir string, depth int) {
		count := len(keys)
		for _, name := range []string{"a", "a-", "a-b", "a-b.c", "a.", "a0", "b", "b!", "é"} {
			switch n := random.IntN(3 + 3*depth); {
			case n < 2 && depth < 3 && (n == 0 || depth == 0):
				f.mkdir(dir+name, 0o755)
				grow(dir+name+"/", depth+1)
			case n < 3:
				f.write(dir+name, "")
				keys = append(keys, dir+name)
			}
		}
		if len(keys) == count {
			keys = append(keys, dir)
		}
	}
	grow("", 0)
	slices.Sort(keys)
	cut := func() string {
		key := keys[random.IntN(len(keys))]
		return key[:random.IntN(len(key)+1)]
	}
	f = f.via(1)
	for round := range 150 {
		prefix, after := []string{"", cut()}[random.IntN(2)], []string{"", cut(), cut() + "~"}[random.IntN(3)]
		delimiter, size := []string{"", "", "/", "/", "-", "/a"}[random.IntN(6)], 1+random.IntN(9)
		var want, got []string
		for _, key := range keys {
			rest, ok := strings.CutPrefix(key, prefix)
			if head, _, grouped := strings.Cut(rest, delimiter); grouped && delimiter != "" {
				key = prefix + head + delimiter
			}
			if ok && key > after && !slices.Contains(want, key) {
				want = append(want, key)
			}
		}
		query := url.Values{"prefix": {prefix}, "delimiter": {delimiter}, "max-keys": {fmt.Sprint(size)}, "encoding-type": {"url"}}
		if round%2 == 0 {
			query.Set("marker", after)
		} else {
			query.Set("list-type", "2")
			query.Set("start-after", after)
		}
		for more := true; more; {
			l := f.list(query.Encode())
			unescape := func(s *string) { *s, _ = url.QueryUnescape(*s) }
			for i := range l.Contents {
				unescape(&l.Contents[i].Key)
			}
			for i := range l.Groups {
				unescape(&l.Groups[i])
			}
			page := f.keys(l)
			if got, more = append(got, page...), l.IsTruncated; len(page) > size || more && (len(page) < size || len(got) >= len(want)) {
				t.Fatalf("%v: page %q, truncated %v, of %q", query, page, more, want)
			}
			if unescape(&l.NextMarker); round%2 == 0 {
				query.Set("marker", l.NextMarker)
			} else {
				query.Set("continuation-token", l.NextContinuationToken)
			}
		}
		if !slices.Equal(got, want) {
			t.Fatalf("prefix %q, delimiter %q, after %q, %d at a time:\n got %q\nwant %q", prefix, delimiter, after, size, got, want)
		}
	}
}

func TestListingOfLargeDirectory(t *testing.T) {
	f := setUp(t).via(1)
	for i := range maxPage + 1 {
		f.write(fmt.Sprintf("%04d", i), "")
	}
	l := f.list("list-type=2&max-keys=5000")
	if keys := slices.Compact(f.keys(l)); len(keys) != maxPage || !l.IsTruncated {
		t.Fatalf("%d keys, truncated %v", len(keys), l.IsTruncated)
	}
	f.node = 0 // it has nothing cached
	before := f.cluster.Nodes[0].Calls()
	f.keysAre("list-type=2&continuation-token="+l.NextContinuationToken, "1000")
	if calls := f.cluster.Nodes[0].Calls() - before; calls > 100 {
		t.Errorf("the last key took %d requests to the leader", calls)
	}
	f.keysAre("max-keys=0")
	for _, query := range []string{"max-keys=-1", "max-keys=x", "list-type=3", "list-type=2&continuation-token=!", "encoding-type=x", "prefix=a&prefix=b"} {
		f.want("InvalidArgument", "GET /b?"+query, "")
	}
}

func TestListingOfOddNames(t *testing.T) {
	f := setUp(t)
	const markup = "<a href=\"x\">&amp;\r\n +"
	f.put(markup, "x")
	_, err := f.files.Symlink(t.Context(), f.stat(".").ID, "link", "/etc")
	f.check(err)
	f.keysAre("", markup)
	if got := f.list("").Contents[0]; got.ETag != md5ETag("x") || got.Size != 1 || got.Owner.ID != "1001" {
		t.Errorf("entry %+v", got)
	}
	for _, prefix := range []string{"../", "//", "none/", strings.Repeat("x", 300), "%00&encoding-type=url"} {
		f.keysAre("prefix=" + prefix)
	}
	f.keysAre("prefix=link")
	for _, prefix := range []string{"link/", "link/sub/k"} { // an empty listing would make a client empty its mirror
		f.want("KeyConflict", "GET /b?prefix="+prefix, "")
	}
	for name, escaped := range map[string]string{"z\xff": "z%FF", "z\x01": "z%01"} {
		f.write(name, "odd")
		f.want("InvalidArgument", "GET /b", "")
		f.keysAre("encoding-type=url&prefix=z", escaped)
		f.holds(name, "odd")
		f.want("204", "DELETE /b/"+escaped, "")
	}
	f.treeIs(markup, "link")
}
