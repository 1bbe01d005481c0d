// Package publishcmd implements unum publish and unum fetch.
package publishcmd

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/fs/published"
	"github.com/unum-os/unum/internal/job/jobapi"
)

// mountedVolumes returns the volumes with absolute mount points, mirrors last. With complete, it omits none.
func mountedVolumes(ctx context.Context, complete bool) (all []*api.Volume, err error) {
	err = cmdenv.AskUntil(ctx, func(c *api.Client) error {
		all, err = api.AllVolumes(ctx, c.Volumes, true)
		return err
	})
	for _, v := range all {
		if complete && err == nil && v.State == "mounted" && len(v.Mount) == 0 {
			err = errs.E(errs.Unavailable, "", "", "the mount point of volume %s is unknown at the moment", v.Name).WithRemedy("unum status")
		}
	}
	slices.SortStableFunc(all, func(a, b *api.Volume) int { return strings.Compare(a.MirrorOf, b.MirrorOf) })
	return slices.DeleteFunc(all, func(v *api.Volume) bool { return len(v.Mount) == 0 }), err
}

// Publish returns unum publish.
func Publish() *cobra.Command {
	return &cobra.Command{
		Use: "publish PATH", Short: "Give a file or directory a name made from its content", Args: cobra.ExactArgs(1),
		Long: `Keep a read-only copy of a file or directory in its volume, and print its name for unum fetch. The
name is made from the content's SHA-256, and grants no access: only those who can read the original
now can fetch it. To withdraw a copy, delete it from VOLUME/.published/UID.`,
		Example: "  unum publish /unum/data/model.bin",
		RunE: func(cmd *cobra.Command, args []string) error {
			name, err := publish(cmd.Context(), args[0])
			if err == nil {
				_, err = fmt.Fprintln(cmd.OutOrStdout(), name)
			}
			return errs.Wrap(err, "publish", args[0])
		},
	}
}

func publish(ctx context.Context, source string) (name published.Name, _ error) {
	cwd, err := syscall.Getwd()
	if _, missing := os.Stat(source); missing != nil {
		return name, errors.Unwrap(missing)
	} else if !filepath.IsAbs(source) {
		if source = cwd + "/" + source; err != nil {
			return name, err
		}
	}
	if source, err = filepath.EvalSymlinks(source); err != nil {
		return name, err
	}
	all, err := mountedVolumes(ctx, true)
	if err != nil {
		return name, err
	}
	volume := ""
	for _, v := range all {
		if at := string(v.Mount); strings.HasPrefix(at, source+"/") { // its files would escape its grants and requirements
			return name, errs.E(errs.Invalid, "", "", "it contains volume %s, which must be published by itself", v.Name)
		} else if strings.HasPrefix(source+"/", at+"/") && len(at) > len(volume) {
			volume = at
		}
	}
	if volume == "" || strings.HasPrefix(source+"/", jobapi.Tree+"@/") {
		return name, errs.E(errs.Invalid, "", "", "it is not in a volume of this cluster").WithRemedy("copy it into /unum first")
	}
	return published.Publish(ctx, volume, source, func(text string) { fmt.Fprintln(os.Stderr, "unum: warning:", text) })
}
