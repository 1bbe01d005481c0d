package cli

import (
	"context"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"

	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/quota"
)

// quotaDaemon has one volume with quotas, and records the last change.
type quotaDaemon struct {
	pair
	set **api.SetVolumeRequest
}

func (d quotaDaemon) Set(ctx context.Context, req *api.SetVolumeRequest) (*api.SetVolumeResponse, error) {
	*d.set = req
	return d.pair.Set(ctx, req)
}

func (quotaDaemon) Quota(_ context.Context, req *api.QuotaRequest) (*api.QuotaResponse, error) {
	return &api.QuotaResponse{Volume: &api.Volume{Name: req.Volume, Bytes: 3 << 20, Files: 7, FileQuota: 100, UserQuota: 1 << 30},
		Users: []*api.UserUsage{{Uid: 1000, User: "ana", Bytes: 2 << 20, Files: 5, Quota: 1 << 30}, {Uid: 4711, Bytes: 1 << 20, Files: 2, FileQuota: 9}}}, nil
}

func TestQuotaFlags(t *testing.T) {
	for flags, want := range map[string]*api.SetVolumeRequest{
		"--file-quota 100 --user-quota 2GiB":  {FileQuota: new(uint64(100)), UserQuota: new(uint64(2 << 30))},
		"--user 4711 --user-file-quota none":  {Uid: new(uint32(4711)), UserFileQuota: new(uint64(quota.Unlimited))},
		"--user root --user-quota default":    {Uid: new(uint32(0)), UserQuota: new(uint64(0))},
		"--user 4711 --quota 1GiB":            nil,
		"--user nobody-here --user-quota 1GB": nil,
		"--file-quota 1GiB":                   nil,
		"--user 1 --user 2 --user-quota 1GB":  nil,
		"--user-file-quota 0":                 nil,
	} {
		var got *api.SetVolumeRequest
		_, said, exit := answered(t, quotaDaemon{set: &got}, "volume set src "+flags)
		if want != nil {
			want.Name = "src"
		}
		if !proto.Equal(got, want) || (exit != 0) != (want == nil) {
			t.Errorf("%s: sends %v, with code %d: %s", flags, got, exit, said)
		}
	}
}

func TestVolumeQuota(t *testing.T) {
	const want = `USER       SIZE   QUOTA  FILES  FILE QUOTA
(volume)   3 MiB  -      7      100
(default)  -      1 GiB  -      -
ana        2 MiB  1 GiB  5      -
4711       1 MiB  -      2      9
`
	if out, said, _ := answered(t, quotaDaemon{}, "volume quota src"); out != want {
		t.Errorf("%s%swant\n%s", out, said, want)
	}
	if out, said, _ := answered(t, quotaDaemon{}, "volume quota src --json"); !strings.Contains(out, `"user_quota": 1073741824`) || !strings.Contains(out, `"uid": 4711`) {
		t.Errorf("%s%s", out, said)
	}
}
