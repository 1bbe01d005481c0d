package cli

import (
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/control/api"
)

// checker is a daemon whose check finds one thing.
type checker struct {
	api.UnimplementedVolumesServer
	found *api.CheckResponse
}

func (c checker) Check(_ *api.CheckRequest, s grpc.ServerStreamingServer[api.CheckResponse]) error {
	return s.Send(c.found)
}

// TestNothingIsWrong: fsck says it when it is so, and only to people.
func TestNothingIsWrong(t *testing.T) {
	for _, c := range []struct {
		line  string
		found *api.CheckResponse
		exit  int
		says  bool
	}{
		{"fsck", &api.CheckResponse{Volume: &api.CheckedVolume{Name: "root"}}, 0, true},
		{"fsck --json", &api.CheckResponse{Volume: &api.CheckedVolume{Name: "root"}}, 0, false},
		{"fsck", &api.CheckResponse{Volume: &api.CheckedVolume{Name: "root", More: 1}}, 4, false},
		{"fsck", &api.CheckResponse{Fault: &api.Fault{State: "mended"}}, 1, false},
		{"fsck", &api.CheckResponse{Fault: &api.Fault{State: "unknown"}}, 8, false},
	} {
		if out, said, exit := answered(t, checker{found: c.found}, c.line); exit != c.exit || strings.HasSuffix(out, "nothing is wrong\n") != c.says {
			t.Errorf("unum %s finds %v: code %d, want %d\n%s%s", c.line, c.found, exit, c.exit, out, said)
		}
	}
}

// TestChecked: one is not many, and a volume without blocks lacks nothing.
func TestChecked(t *testing.T) {
	for want, v := range map[string]fsckVolume{
		"10 files and directories":                    {Files: 10},
		"1 file or directory, 1 copy of a block":      {Files: 1, Copies: 1},
		"2 files and directories, 6 copies of blocks": {Files: 2, Copies: 6},
	} {
		if v.Name = "v"; v.String() != "volume v is checked: "+want {
			t.Errorf("%s, want %s", v, want)
		}
	}
}
