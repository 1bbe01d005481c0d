package imagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/base/table"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/control/api"
	"github.com/unum-os/unum/internal/job/imagebuild"
	"github.com/unum-os/unum/internal/job/rootfs/image"
	"github.com/unum-os/unum/internal/job/rootfs/userstore"
)

const (
	// usesLimit bounds the question which images are in use.
	usesLimit = 30 * time.Second
	// shortDigest is how many digits of a digest are listed, and needed to name an image.
	shortDigest = 12
)

func stored(ctx context.Context) ([]image.Pulled, error) {
	store, err := userstore.Dir(ctx)
	if err != nil {
		return nil, err
	}
	return image.List(store)
}

func completeImages(cmd *cobra.Command, _ []string, _ string) (refs []string, _ cobra.ShellCompDirective) {
	ctx, cancel := context.WithTimeout(cmd.Context(), cmdenv.CompleteLimit)
	defer cancel()
	list, _ := stored(ctx)
	for _, im := range list {
		refs = append(refs, im.Refs...)
	}
	return refs, cobra.ShellCompDirectiveNoFileComp
}

// uses returns what needs each image, by the name of its directory.
func uses(ctx context.Context) (map[string][]string, error) {
	ctx, cancel := context.WithTimeout(ctx, usesLimit)
	defer cancel()
	by := map[string][]string{}
	return by, cmdenv.Connect(ctx, func(c *api.Client) error {
		resp, err := c.Images.Uses(ctx, &api.ImageUsesRequest{})
		if err != nil {
			return errs.E(errs.Unavailable, "", "", "cannot tell which images are in use: %w", err)
		}
		for _, u := range resp.Uses {
			by[u.Directory] = append(by[u.Directory], u.By)
		}
		return nil
	})
}

func short(im *image.Pulled) string {
	return printable.String(fmt.Sprintf("%.*s", shortDigest, strings.TrimPrefix(im.Digest, "sha256:")))
}

func joined(words []string) string { return cmp.Or(printable.String(strings.Join(words, ", ")), "-") }

func listCommand() *cobra.Command {
	var asJSON bool
	cmd := &cobra.Command{
		Use:     "list",
		Aliases: []string{"ls"},
		Short:   "List your images and what uses them",
		Example: "  unum image list --json",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			list, err := stored(cmd.Context())
			if err != nil {
				return err
			}
			by, err := uses(cmd.Context())
			if err != nil {
				return err
			}
			type row struct {
				image.Pulled
				UsedBy []string `json:"used_by"`
			}
			rows := []row{}
			for _, im := range list {
				rows = append(rows, row{im, append([]string{}, by[filepath.Base(im.Dir)]...)})
			}
			if asJSON {
				return cmdenv.JSON(cmd.OutOrStdout(), rows)
			}
			w := table.New(cmd.OutOrStdout())
			fmt.Fprintln(w, "IMAGE\tDIGEST\tPLATFORM\tSIZE\tPULLED\tUSED BY")
			for _, r := range rows {
				fmt.Fprintf(w, "%s\t%s\tlinux/%s\t%s\t%s\t%s\n", joined(r.Refs), short(&r.Pulled), printable.String(r.Processor),
					units.Bytes(uint64(r.Size)), r.Time.Format(time.DateOnly), joined(r.UsedBy))
			}
			return w.Flush()
		},
	}
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

// matches reports whether name is a reference to an image, or the beginning of its digest.
func matches(im *image.Pulled, name string) bool {
	if hex := strings.TrimPrefix(name, "sha256:"); len(hex) >= shortDigest && strings.HasPrefix(im.Digest, "sha256:"+hex) {
		return true
	}
	ref, err := userstore.Ref(name)
	return err == nil && (slices.Contains(im.Refs, ref) || strings.HasSuffix(name, "@"+im.Digest))
}

func remove(cmd *cobra.Command, im *image.Pulled) error {
	err := im.Remove(func() error {
		by, err := uses(cmd.Context())
		if users := by[filepath.Base(im.Dir)]; len(users) > 0 {
			return errs.E(errs.Busy, "", "", "it is used by %s", joined(users))
		}
		return err
	})
	if err == nil {
		_, err = fmt.Fprintf(cmd.OutOrStdout(), "removed %s %s\n", short(im), joined(im.Refs))
	}
	return errs.Wrap(err, "remove image", short(im))
}

func removeCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "remove REF...",
		Aliases: []string{"rm"},
		Short:   "Delete images",
		Long: `Delete images, each with all its tags. REF can also be a digest from unum image list. Unum refuses
while a job, a schedule, a service or a service's previous version needs the image.`,
		Example:           "  unum image remove nginx:1.26",
		Args:              cobra.MinimumNArgs(1),
		ValidArgsFunction: completeImages,
		RunE: func(cmd *cobra.Command, args []string) error {
			list, err := stored(cmd.Context())
			if err != nil {
				return err
			}
			for _, name := range args {
				if !slices.ContainsFunc(list, func(im image.Pulled) bool { return matches(&im, name) }) {
					return errs.E(errs.NotFound, "", "", "you have no image %q", name).WithRemedy("unum image list")
				}
			}
			for _, im := range list {
				if slices.ContainsFunc(args, func(name string) bool { return matches(&im, name) }) {
					err = errors.Join(err, remove(cmd, &im))
				}
			}
			return err
		},
	}
}

func pruneCommand() *cobra.Command {
	var all, cache bool
	cmd := &cobra.Command{
		Use:     "prune",
		Short:   "Delete unused images that no tag names any more",
		Example: "  unum image prune --all",
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			store, err := userstore.Dir(cmd.Context())
			if err != nil {
				return err
			}
			list, err := image.List(store)
			for _, im := range list {
				if !all && len(im.Refs) > 0 {
					continue
				}
				if err := remove(cmd, &im); err != nil && !errs.Has(err, errs.Busy) {
					return err
				}
			}
			if err == nil && cache {
				err = imagebuild.DeleteCache(cmd.Context(), cmd.ErrOrStderr())
			}
			return errors.Join(err, image.Sweep(store))
		},
	}
	cmd.Flags().BoolVarP(&all, "all", "a", false, "delete all unused images")
	cmd.Flags().BoolVar(&cache, "build-cache", false, "also delete your cached layers of builds on this machine")
	return cmd
}
