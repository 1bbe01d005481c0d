package repo

import (
	"bytes"
	"encoding/json"
	"flag"
	"fmt"
	"io/fs"
	"os"
	"path"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
)

var update = flag.Bool("update", false, "write the golden repository")

// sample is an encrypted repository with its key and the expected files.
type sample struct {
	Key      []byte
	Captured map[string][]string
	Objects  map[string][]byte
}

func samplePath(format int) string { return fmt.Sprintf("testdata/repository.%d.json", format) }

func readSample(format int) (s sample) {
	check(json.Unmarshal(must(os.ReadFile(samplePath(format))), &s))
	return s
}

// Every later release must read a repository of each format.
func TestGoldenRepository(t *testing.T) {
	if *update {
		r := newRig(t).encrypted()
		r.backUp()
		r.backUp()
		s := sample{fmt.Append(nil, r.keys[0]), r.captured, map[string][]byte{}}
		for _, name := range r.objects("") {
			s.Objects[name] = r.object(name)
		}
		check(os.WriteFile(samplePath(formatIndexed), must(json.MarshalIndent(s, "", " ")), 0o644))
	}
	for _, format := range []int{formatRaw, formatIndexed} {
		readsSample(t, readSample(format))
	}
}

func readsSample(t *testing.T, s sample) {
	r := newRig(t)
	check(r.disk.MkdirAll("/repo", 0o700))
	for name, data := range s.Objects {
		r.put(name, data)
	}
	r.keys, r.captured = must(ParseIdentities(string(s.Key))), s.Captured
	r.restorable("")
	if lost, err := r.findLosses(); err != nil || len(lost) > 0 || r.notes != "" {
		t.Errorf("a restore by index loses %v: %v\n%s", lost, err, r.notes)
	}
	for _, b := range must(r.Verify(t.Context(), "", r.keys)) {
		if b.Problem != nil || !bytes.Equal(encode(b.Manifest), s.Objects[manifestName(b.ID)]) {
			t.Errorf("backup %s is damaged, or its manifest is now written differently: %v", b.ID, b.Problem)
		}
	}
}

// A document that is accepted names nothing outside the repository. The input is also tried inside a valid envelope.
func FuzzDecode(f *testing.F) {
	for _, data := range readSample(formatIndexed).Objects {
		var e envelope
		if json.Unmarshal(data, &e) == nil {
			f.Add(data)
			f.Add([]byte(e.Body))
			f.Add(bytes.ReplaceAll(e.Body, []byte("data/"), []byte("data/../")))
		}
	}
	f.Add([]byte(`{"parts": [null], "volumes": [{"number": 1, "name": "a", "path": "Li4="}]}`))
	f.Fuzz(func(t *testing.T, data []byte) {
		for _, data := range [][]byte{data, fmt.Appendf(nil, `{"unum_backup":1,"sha256":%q,"body":%s}`, checksum(data), data)} {
			accepts := func(d document) bool {
				err := decode("x", data, d)
				if err != nil && !errs.Has(err, errs.Corrupt) && !errs.Has(err, errs.NotSupported) {
					t.Fatal(err)
				}
				return err == nil
			}
			var names []string
			accepts(new(config))
			if m := new(Manifest); accepts(m) {
				m.Totals()
				for _, a := range m.archives() {
					names = append(names, a.Dir+indexName)
				}
			}
			if x := new(index); accepts(x) {
				for _, p := range x.objects() {
					names = append(names, p.name)
				}
			}
			if c := new(contents); accepts(c) {
				for _, v := range c.Volumes {
					names = append(names, path.Clean(strings.ToValidUTF8(string(v.Path), "x")))
				}
			}
			for _, name := range names {
				if !fs.ValidPath(name) {
					t.Fatalf("accepted the name %q", name)
				}
			}
		}
	})
}
