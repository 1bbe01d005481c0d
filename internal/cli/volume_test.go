package cli

import (
	"context"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/control/api"
)

// pair is a daemon with two storing nodes, and a volume of 3 MiB.
type pair struct {
	api.UnimplementedNodeServer
	api.UnimplementedVolumesServer
}

func (pair) Status(context.Context, *api.StatusRequest) (*api.StatusResponse, error) {
	return &api.StatusResponse{Members: []*api.Member{{Id: 1, Role: "store", State: "member", Alive: true}, {Id: 2, Role: "store", State: "member", Alive: true}}}, nil
}

func (pair) List(context.Context, *api.ListVolumesRequest) (*api.ListVolumesResponse, error) {
	return &api.ListVolumesResponse{Volumes: []*api.Volume{{Id: 1, Name: "src", State: "mounted", Group: 3, Files: 7, Bytes: 3 << 20, Quota: 2 << 30, Copies: 2}}}, nil
}

func (pair) Set(_ context.Context, req *api.SetVolumeRequest) (*api.SetVolumeResponse, error) {
	return &api.SetVolumeResponse{Volume: &api.Volume{Name: req.Name, Bytes: 3 << 20, Quota: req.GetQuota(), Copies: min(req.GetCopies(), 2)}}, nil
}

// TestVolumeSet: it says what follows from a setting that is not met, and nothing else.
func TestVolumeSet(t *testing.T) {
	const (
		quota  = "unum: the files of volume src take 2 MiB more than the quota: they stay, but new content is refused until enough is removed\n"
		copies = "unum: volume src keeps 2 of 3 copies, one on each storage node: the rest are made when more storage nodes join\n"
	)
	for flags, want := range map[string]string{
		"--quota 1MiB": quota, "--copies 3": copies, "--quota 1MiB --copies 3 --json": quota + copies,
		"--quota 3MiB --copies 2": "", "--quota none --copies 0": "", "--compress": "",
	} {
		if _, said, exit := answered(t, pair{}, "volume set src "+flags); said != want || exit != 0 {
			t.Errorf("%s: code %d, %q, want %q", flags, exit, said, want)
		}
	}
}

// TestVolumeList: people get sizes with units, programs get bytes.
func TestVolumeList(t *testing.T) {
	const want = `ID  NAME  STATE    MOUNT  GROUP  LEADER  FILES  SIZE   QUOTA  COPIES  COMPRESSED  SEMANTICS  OFFLINE  SURVIVES
1   src   mounted  -      3      -       7      3 MiB  2 GiB  2       no          unix       no       1 loss
`
	if out, said, _ := answered(t, pair{}, "volume list"); out != want {
		t.Errorf("%s%swant\n%s", out, said, want)
	}
	if out, said, _ := answered(t, pair{}, "volume list --json"); !strings.Contains(out, `"bytes": 3145728`) || !strings.Contains(out, `"quota": 2147483648`) {
		t.Errorf("as JSON: %s%s", out, said)
	}
}

// TestLosses: copies and votes both bound what a volume bears.
func TestLosses(t *testing.T) {
	for _, c := range []struct {
		copies, storing int
		want            string
	}{{0, 0, "no loss"}, {1, 5, "no loss"}, {3, 1, "no loss"}, {2, 2, "1 loss"}, {2, 5, "1 loss"}, {4, 4, "1 loss"}, {3, 5, "2 losses"}, {5, 9, "2 losses"}} {
		if got := losses(c.copies, storageNodes{all: c.storing}); got != c.want {
			t.Errorf("%d copies on %d nodes: %s, want %s", c.copies, c.storing, got, c.want)
		}
	}
}

// widowed is pair with a third node, which is dead.
type widowed struct{ pair }

func (w widowed) Status(ctx context.Context, req *api.StatusRequest) (*api.StatusResponse, error) {
	st, err := w.pair.Status(ctx, req)
	st.Members = append(st.Members, &api.Member{Id: 3, Role: "store", State: "member"})
	return st, err
}

// TestLossesNow: the dead are taken off what a volume bears.
func TestLossesNow(t *testing.T) {
	if out, said, _ := answered(t, widowed{}, "volume list"); !strings.HasSuffix(out, " 1 loss, 0 now\n") {
		t.Errorf("%s%s", out, said)
	}
	for dead, want := range []string{"2 losses", "2 losses, 1 now", "2 losses, 0 now", "2 losses, 0 now"} {
		if got := losses(3, storageNodes{all: 7, dead: dead}); got != want {
			t.Errorf("%d dead: %s, want %s", dead, got, want)
		}
	}
}

// sixNodes is a daemon with a 4+2 volume, five healthy nodes and a given one.
type sixNodes struct {
	pair
	last *api.Member
}

func (s sixNodes) Status(context.Context, *api.StatusRequest) (*api.StatusResponse, error) {
	members := []*api.Member{{Id: 1}, {Id: 2}, {Id: 3}, {Id: 4}, {Id: 5}, s.last}
	for _, m := range members {
		m.Role, m.State, m.Alive = "store", "member", true
	}
	return &api.StatusResponse{Members: members}, nil
}

func (sixNodes) List(context.Context, *api.ListVolumesRequest) (*api.ListVolumesResponse, error) {
	return &api.ListVolumesResponse{Volumes: []*api.Volume{{Copies: 3, Stripes: &api.Stripes{Data: 4, Parity: 2}}}}, nil
}

func TestLossesOfStripes(t *testing.T) {
	for want, last := range map[string]*api.Member{"2 losses": {Id: 6}, "2 losses, 1 now": {Id: 6, Behind: true}, "1 loss": {Id: 257}} {
		if out, said, _ := answered(t, sixNodes{last: last}, "volume list"); !strings.HasSuffix(out, " "+want+"\n") {
			t.Errorf("%s%swant %s", out, said, want)
		}
	}
}

func (pair) ListSnapshots(context.Context, *api.ListSnapshotsRequest) (*api.ListSnapshotsResponse, error) {
	return &api.ListSnapshotsResponse{Snapshots: []*api.Snapshot{{Volume: "src", Name: "s1", Files: 7, Bytes: 3 << 20}}}, nil
}

// TestSnapshotSizes: people get units, programs get bytes.
func TestSnapshotSizes(t *testing.T) {
	for line, want := range map[string]string{"volume snapshots": " 3 MiB\n", "volume snapshots --json": "3145728"} {
		if out, said, _ := answered(t, pair{}, line); !strings.Contains(out, want) {
			t.Errorf("unum %s: %s%swant %q", line, out, said, want)
		}
	}
}
