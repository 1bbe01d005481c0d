package lostfiles

import (
	"errors"
	"io"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

func TestRestoreInventsNoContent(t *testing.T) {
	type parts = []*api.ReadLostResponse
	file := func(path string, inode uint64, bare bool) *api.ReadLostResponse {
		return &api.ReadLostResponse{File: &api.LostFile{Path: []byte(path), Inode: inode, Size: 6, Mode: 0o644, Bare: bare}}
	}
	data := func(at uint64, s string) *api.ReadLostResponse {
		return &api.ReadLostResponse{Offset: at, Length: uint64(len(s)), Data: []byte(s)}
	}
	gone := func(at, n uint64) *api.ReadLostResponse { return &api.ReadLostResponse{Offset: at, Length: n} }
	for name, c := range map[string]struct {
		parts     parts
		truncated bool
		broken    error
		want      error
		files     map[string]string
		says      string
	}{
		"sparse":      {parts: parts{file("a", 1, false), data(1, "bc")}, files: map[string]string{"a": "\x00bc\x00\x00\x00"}},
		"overwritten": {parts: parts{file("a", 1, false), gone(0, 9), data(3, "def"), data(0, "abc"), file("a", 2, true), data(0, "ghijkl")}, files: map[string]string{"a": "abcdef", "a.inode-2": "ghijkl"}},
		"gone": {parts: parts{file("a", 1, false), data(0, "a"), gone(1, 2), gone(3, 9), data(2, "c"), file("b", 2, false), data(0, "ghijkl")}, want: ErrPartial,
			files: map[string]string{"a.incomplete": "a\x00c\x00\x00\x00", "b": "ghijkl"}, says: "a.incomplete: the earlier content of bytes 1-1,3-5 is gone"},
		"bare": {parts: parts{file("", 1, true), data(4, "ef")}, want: ErrPartial, files: map[string]string{"inode-1.incomplete": "\x00\x00\x00\x00ef"}, says: "bytes 0-3 is"},
		"truncated": {parts: parts{file("a", 1, false), data(0, "abcdef"), file("b", 2, false), data(0, "ghijkl")}, truncated: true, want: ErrPartial,
			files: map[string]string{"a": "abcdef", "b.incomplete": "ghijkl"}, says: "the daemon ended"},
		"broken": {parts: parts{file("a", 1, false), data(0, "ab")}, broken: io.ErrUnexpectedEOF, want: io.ErrUnexpectedEOF, files: map[string]string{"inode-1.incomplete": "ab"}},
	} {
		t.Run(name, func(t *testing.T) {
			var said strings.Builder
			r := &restorer{dir: filepath.Join(t.TempDir(), "found"), out: io.Discard, problems: &said, truncated: c.truncated}
			for _, p := range c.parts {
				var err error
				if p.File != nil {
					err = r.beginFile(p.File)
				} else {
					err = r.writePiece(p)
				}
				if err != nil {
					t.Fatal(err)
				}
			}
			if err := r.end(3, c.broken); !errors.Is(err, c.want) || !strings.Contains(said.String(), c.says) || c.says == "" && said.Len() > 0 {
				t.Errorf("error %v, want %v; it said %q", err, c.want, said.String())
			}
			files := map[string]string{}
			entries, _ := os.ReadDir(r.dir)
			for _, e := range entries {
				b, _ := os.ReadFile(filepath.Join(r.dir, e.Name()))
				files[e.Name()] = string(b)
			}
			if !maps.Equal(files, c.files) {
				t.Errorf("%q, want %q", files, c.files)
			}
		})
	}
}
