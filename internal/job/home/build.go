package home

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/control/socket"
	"github.com/unum-os/unum/internal/job/container"
	"github.com/unum-os/unum/internal/job/imagebuild/userns"
	"github.com/unum-os/unum/internal/job/proto"
	"github.com/unum-os/unum/internal/job/rootfs/attrs"
)

// buildHandler returns the handler of userns.VerbCheck or, with mapIDs, of userns.VerbMap.
func (h *Home) buildHandler(mapIDs bool) socket.Handler {
	return func(ctx context.Context, c *socket.Conn, _ []byte) error {
		others, err := h.containerIDs(ctx, c.Peer)
		if err == nil && mapIDs {
			err = userns.Map(c.Peer, others)
		}
		if err != nil {
			return err
		}
		return c.Send([]byte(h.cfg.Self.ExactName()))
	}
}

// containerIDs returns the IDs that a user's containers have besides the user's own. Root needs none.
func (h *Home) containerIDs(ctx context.Context, peer socket.Cred) (r attrs.Range, _ error) {
	who := proto.Launch{UID: peer.UID, GID: peer.GID}
	if err := h.vouch(ctx, &who); err != nil || peer.Root() {
		return r, err
	}
	if r.First, r.Count = container.Subordinate(who.UID); r.Count == 0 {
		return r, errs.E(errs.NotSupported, "", "", "a build needs several user IDs, and Unum has none for the containers of UID %d", who.UID).
			WithRemedy("build the image elsewhere, and use unum image load")
	}
	return r, container.CheckSubordinate(who.UID, proto.OrSameIDs(h.cfg.People).Map().Name)
}
