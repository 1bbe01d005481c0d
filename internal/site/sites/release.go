package sites

import (
	"context"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/clusterversion"
	"github.com/unum-os/unum/internal/site/sitelink"
)

// methodVersion is called on a site: nothing -> the clusterversion.Newest of its leader. Release 0.5 lacks it.
const methodVersion = "site.version"

// The remedies are part of the first line, because only that reaches the other site and unum site list.
var (
	errSiteTooOld   error = errs.E(errs.NotSupported, "", "", "it runs a release older than 0.5; upgrade that site to 0.5 or later")
	errCallerTooOld error = errs.E(errs.NotSupported, "", "", "your site runs a release older than 0.5; upgrade your site to 0.5 or later")
)

// checkRelease returns errSiteTooOld unless the other site's leader runs release 0.5 or later. After any other error,
// that is still unknown.
func checkRelease(ctx context.Context, session *sitelink.Session) error {
	ctx, cancel := context.WithTimeout(ctx, offerLimit)
	defer cancel()
	var newest clusterversion.Version
	err := session.Call(ctx, methodVersion, struct{}{}, &newest)
	if sitelink.RemoteClass(err) != errs.NotSupported {
		return err
	}
	// Release 0.5 has the same methods as the one before, but it knows field 8 of a mirror's request. It therefore cannot
	// decode a text there. An older release skips the field, and then refuses the volume, whose name is invalid.
	err = session.Call(ctx, "mirror.pull", map[int]string{1: "(check of the release)", 8: "text"}, new(any))
	switch sitelink.RemoteClass(err) {
	case errs.Corrupt:
		return nil
	case errs.Unauthorized:
		return errSiteTooOld
	}
	return err
}
