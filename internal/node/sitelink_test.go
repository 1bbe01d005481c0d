package node

import (
	"testing"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/control/api"
)

func TestRefusedLinkKeepsTheToken(t *testing.T) {
	t.Parallel()
	inviting, _ := founded(t)
	older := foundWithOlderRules(t, t.Context())
	ctx := asRoot(t.Context(), older)
	invite, err := inviting.store.links.Invite(ctx, &api.InviteSiteRequest{Name: "b"})
	if err != nil {
		t.Fatal(err)
	}
	request := &api.LinkSiteRequest{Name: "a", Token: invite.Token}
	if _, err := older.store.links.Link(ctx, request); !errs.Has(err, errs.NotSupported) {
		t.Fatalf("before the upgrade: %v", err)
	}
	declareVersion(t, older, clusterversion.Newest)
	if _, err := older.store.links.Link(ctx, request); err != nil {
		t.Fatalf("after the upgrade: %v", err)
	}
}
