package usermount

import (
	"context"
	"log/slog"
	"testing"
	"time"

	"github.com/unum-os/unum/internal/auth/principal"
	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/wire"
	"github.com/unum-os/unum/internal/fs/remote"
	"github.com/unum-os/unum/internal/fs/server"
	"github.com/unum-os/unum/internal/member/access"
)

type refusing struct{ remote.RPC }

func (refusing) Call(context.Context, ids.Node, string, any, []byte, any) ([]byte, error) {
	return nil, errs.E(errs.Unauthorized, "", "", "refused")
}

func TestRefusalIsFinalOnlyWithAValidCredential(t *testing.T) {
	for name, c := range map[string]struct {
		sent string
		now  int64
		want errs.Class
	}{
		"valid":                               {"latest", 99, errs.Unauthorized},
		"expired":                             {"latest", 100, errs.Unavailable},
		"renewed after the request was built": {"earlier", 99, errs.Unavailable},
	} {
		u := &User{}
		u.renew(&access.Login{Proof: []byte("latest"), Credential: &principal.Credential{Expires: 100}})
		l := link{RPC: refusing{}, log: slog.New(slog.DiscardHandler), user: u, ended: func() bool { return false },
			timeAt: func(context.Context, ids.Node) (time.Time, error) { return time.Unix(0, c.now), nil }}
		envelope := wire.MustMarshal(server.Envelope{Proof: []byte(c.sent)})
		if _, err := l.Call(t.Context(), 1, server.UntrustedPrefix+server.MethodApply, nil, envelope, nil); errs.ClassOf(err) != c.want {
			t.Errorf("%s: %v, want class %v", name, err, c.want)
		}
	}
}
