package offlinecmd

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/control/api"
)

func TestLocate(t *testing.T) {
	dir, err := filepath.EvalSymlinks(t.TempDir())
	t.Chdir(dir)
	err = errors.Join(err, os.MkdirAll("a/b", 0o755), os.Symlink("a/b/", "deep"), os.Symlink(dir+"/deep", "chain"), os.Symlink("loop", "loop"))
	if err != nil {
		t.Fatal(err)
	}
	for typed, want := range map[string]string{ // target, name, links, detours
		"a//./b/":   "a/b a/b",
		"chain":     "a/b chain chain deep",
		"deep/..":   "a a deep a/b",
		"deep/gone": "a/b/gone a/b/gone deep",
	} {
		l := locate(typed)
		got := strings.ReplaceAll(strings.Join(slices.Concat([]string{l.target, l.name}, l.links, l.detours), " "), dir+"/", "")
		if got != want || (l.err != nil) != strings.HasSuffix(typed, "gone") {
			t.Errorf("%s: got %q, %v; want %q", typed, got, l.err, want)
		}
	}
	if locate("loop").err == nil || locate("").err == nil {
		t.Error("accepted a loop or an empty path")
	}
	if in := (&invocation{mount: "/unum"}); in.shared("/unum2/x") != nil || string(in.shared("/unum")) != "/" {
		t.Error("wrong boundary of the mount")
	}
}

func TestLongReportStaysReadable(t *testing.T) {
	const n = 5000
	var out strings.Builder
	h := hoard{totals: totals{Missing: n}, Paths: make([]keptPath, n), Problems: slices.Repeat([]missingPath{{"a\n\x1b[2J%s", "why"}}, n)}
	err := (&invocation{out: &out}).printHoard(h)
	for _, want := range []string{"5000 single paths", "a??[2J%s: why", "4980 more", "Could not check"} {
		if err != nil || !strings.Contains(out.String(), want) || strings.Count(out.String(), "\n") > 25 {
			t.Fatalf("want %q in a short report, got %v:\n%.2000s", want, err, &out)
		}
	}
}

func TestFindDeletedVolume(t *testing.T) {
	volumes := []*api.OfflineVolume{
		{Id: 1, Name: "1", FormerName: "work", Changes: 1}, {Id: 2, Name: "work"},
		{Id: 3, Name: "3", FormerName: "both", Changes: 1}, {Id: 4, Name: "both", Changes: 1}, {Id: 5, Name: "idle"},
	}
	for name, want := range map[string]int{"work": 0, "3": 2, "4": 3, "idle": 4, "both": -1, "other": -1, "": -1} {
		if got, err := findVolume(volumes, name); (err != nil) != (want < 0) || err == nil && got != want {
			t.Errorf("%q: %d, %v; want %d", name, got, err, want)
		}
	}
}

// exporter sends one message, and then ends the stream with an error.
type exporter struct {
	api.OfflineClient
	grpc.ClientStream
	sent bool
	end  error
}

func (e *exporter) Export(context.Context, *api.OfflineRequest, ...grpc.CallOption) (grpc.ServerStreamingClient[api.OfflineData], error) {
	return e, nil
}

func (e *exporter) Recv() (*api.OfflineData, error) {
	if e.sent {
		return nil, e.end
	}
	e.sent = true
	return &api.OfflineData{Data: []byte("tar")}, nil
}

func TestExportIsWholeOrAbsent(t *testing.T) {
	t.Chdir(t.TempDir())
	export := func(end error) error {
		return (&invocation{daemon: &exporter{end: end}, mount: "/unum", state: &api.OfflineVolumesResponse{}}).export("x.tar")
	}
	err := export(io.ErrUnexpectedEOF)
	if left, _ := os.ReadDir("."); err == nil || len(left) > 0 {
		t.Fatalf("a broken export returned %v and left %v", err, left)
	}
	err = export(io.EOF)
	if info, missing := os.Stat("x.tar"); err != nil || missing != nil || info.Mode() != 0o600 || info.Size() != 3 {
		t.Fatal(err, missing, info)
	}
	if export(io.EOF) == nil {
		t.Error("overwrote an earlier export")
	}
}
