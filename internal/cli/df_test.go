package cli

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/grpc"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/control/view"
)

func TestRoomJoined(t *testing.T) {
	const mib = 1 << 20
	for want, r := range map[string]*api.RoomResponse{
		"531 MiB before, 531 MiB now: each of 2 nodes keeps everything":                                         {Used: 100 * mib, HoldsWithout: 631 * mib, Holds: 631 * mib, Copies: 2, Disks: make([]*api.Disk, 2)},
		"531 MiB before, 200 MiB now: each of 3 nodes keeps everything, and this node has the least free space": {Used: 100 * mib, HoldsWithout: 631 * mib, Holds: 300 * mib, Copies: 3, Disks: make([]*api.Disk, 3)},
		"0 B before, 211 MiB now, once this node has received its share of the files (unum status)":             {Used: 700 * mib, HoldsWithout: 631 * mib, Holds: 911 * mib, Copies: 3, Disks: make([]*api.Disk, 4)},
	} {
		if got := roomJoined(r); got != "free space for files: "+want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

func TestShowRoom(t *testing.T) {
	var out strings.Builder
	r := view.RoomJSON{Free: 1 << 30, Copies: 3,
		Nodes: []view.DiskJSON{{ID: "n1", Hostname: "alpha", Alive: true, Size: 4 << 30, Content: 2 << 30, Other: 1 << 30, Free: 1 << 30}, {ID: "n2", Hostname: "beta"}},
		Volumes: []view.VolumeRoomJSON{{VolumeJSON: view.VolumeJSON{Name: "root", Mount: "/unum", Files: 7, Bytes: 2 << 30, Copies: 3}, Disk: 6 << 30, Snapshots: 5 << 20, More: true},
			{VolumeJSON: view.VolumeJSON{Name: "src", Quota: 3 << 30, Bytes: 1 << 20, Copies: 1, Compressed: true}, Disk: 1 << 20}}}
	want := `NODE  HOST   ALIVE  DISK   CONTENT  OTHER  FREE
n1    alpha  yes    4 GiB  2 GiB    1 GiB  1 GiB
n2    beta   no     -      -        -      -

VOLUME  MOUNT  FILES  SIZE   QUOTA  COPIES  ON DISKS  SNAPSHOTS
root    /unum  7      2 GiB  -      3       6 GiB     >5 MiB
src     -      0      1 MiB  3 GiB  1       <1 MiB    0 B

1 GiB free for files; 3 nodes keep a copy of each file; nodes that do not answer: 1
`
	if err := showRoom(&out, r, removed(r)); err != nil || out.String() != want {
		t.Errorf("%v\n%s\nwant\n%s", err, out.String(), want)
	}
}

// roomy is a daemon with room for 1 GiB, and a directory below each path.
type roomy struct{ api.UnimplementedVolumesServer }

func (roomy) Room(context.Context, *api.RoomRequest) (*api.RoomResponse, error) {
	return &api.RoomResponse{Free: 1 << 30}, nil
}

func (roomy) Usage(req *api.UsageRequest, s grpc.ServerStreamingServer[api.UsageResponse]) error {
	r := &api.UsageResponse{Entries: []*api.UsageEntry{{Bytes: 2 << 20, DiskBytes: 6 << 20, Compressed: true}}}
	if req.Depth > 0 {
		r.Entries = append(r.Entries, &api.UsageEntry{Path: []byte("below")})
	}
	return s.Send(r)
}

// TestHumanSizes: -h changes nothing in df and du.
func TestHumanSizes(t *testing.T) {
	for _, c := range []struct{ line, plain, want string }{{"df -h", "df", "1 GiB free for files"}, {"du -sh .", "du -d 0 .", "2 MiB"}, {"du -h", "du", "below"}} {
		plain, _, _ := answered(t, roomy{}, c.plain)
		if out, said, exit := answered(t, roomy{}, c.line); exit != 0 || out != plain || !strings.Contains(out, c.want) {
			t.Errorf("unum %s: code %d\n%s%swant %q, as in\n%s", c.line, exit, out, said, c.want, plain)
		}
	}
}

// TestRemovedContent: df explains what the nodes hold beyond files and snapshots, if it is much.
func TestRemovedContent(t *testing.T) {
	const mib = 1 << 20
	for _, c := range []struct {
		content, files, snapshots uint64 // in MiB
		dead, more                bool
		want                      string
	}{
		{content: 29, files: 2, want: "81 MiB"}, {content: 29, files: 2, dead: true, want: "54 MiB"},
		{content: 29, files: 2, snapshots: 27}, {content: 29, files: 2, more: true}, {content: 4}, {content: 1200, files: 1000}, {content: 10, files: 100},
	} {
		d := view.DiskJSON{Size: 4 << 30, Content: c.content * mib}
		r := view.RoomJSON{Nodes: []view.DiskJSON{d, d, d},
			Volumes: []view.VolumeRoomJSON{{VolumeJSON: view.VolumeJSON{Bytes: c.files * mib, Copies: 3}, Snapshots: c.snapshots * mib, More: c.more}}}
		if c.dead {
			r.Nodes[2] = view.DiskJSON{}
		}
		var out strings.Builder
		if err := showRoom(&out, r, removed(r)); err != nil || strings.Contains(out.String(), c.want+" of all CONTENT is what was removed") != (c.want != "") {
			t.Errorf("%+v: %v\n%s", c, err, out.String())
		}
	}
}

// TestCompressedUsage: du marks what is only a bound, as df does.
func TestCompressedUsage(t *testing.T) {
	if out, said, _ := answered(t, roomy{}, "du"); !strings.Contains(out, " <6 MiB ") || strings.Count(out, "<") != 1 {
		t.Errorf("%s%s", out, said)
	}
}
