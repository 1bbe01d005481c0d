package imagecmd

import (
	"cmp"
	"fmt"
	"os"
	"runtime"
	"slices"
	"strings"

	"github.com/spf13/cobra"
	"golang.org/x/term"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/rootfs/image"
	"github.com/unum-os/unum/internal/job/rootfs/userstore"
)

func loadCommand() *cobra.Command {
	var tags []string
	var platform, input string
	cmd := &cobra.Command{
		Use:   "load [FILE]",
		Short: "Store the images of an archive",
		Long: `Store the images of an archive under the names that it gives them, so that all nodes can run them
without a registry. The archive is the output of docker save or an OCI layout in a tar file, and may
be compressed by gzip, zstd or bzip2. Without FILE, or with -, it is read from standard input.
Existing jobs and services keep their image.`,
		Example: `  docker save shop:2 | ssh alpha unum image load
  unum image load --tag shop:2 shop.oci.tar`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, args []string) (err error) {
			if input != "" && len(args) > 0 {
				return errs.E(errs.Invalid, "image load", "", "name the archive either as FILE or with --input")
			} else if input != "" {
				args = []string{input}
			}
			archive, name := os.Stdin, "standard input"
			if len(args) == 1 && args[0] != "-" {
				if archive, err = os.Open(args[0]); err != nil {
					return err
				}
				defer archive.Close()
				name = args[0]
			} else if term.IsTerminal(int(archive.Fd())) {
				return errs.E(errs.Invalid, "image load", "", "name an archive, or redirect it to standard input")
			}
			if err := expandTags(tags); err != nil {
				return err
			}
			store, err := openStore(cmd.Context(), cmp.Or(platform, runtime.GOARCH))
			if err != nil {
				return err
			}
			loader := image.Loader{Store: store.Dir, Processor: store.Processor, Origin: image.Loaded,
				Refs: func(names [][]string) error { return chooseRefs(names, tags) }}
			list, err := loader.Load(cmd.Context(), archive)
			if err != nil {
				return errs.Wrap(err, "load", name)
			}
			for _, im := range list {
				if _, err := fmt.Fprintf(cmd.OutOrStdout(), "loaded %s %s\n", short(&image.Pulled{Digest: jobstate.ImageDigest(im.Dir)}), joined(im.Refs)); err != nil {
					return err
				}
			}
			return nil
		},
	}
	cmd.Flags().StringArrayVarP(&tags, "tag", "t", nil, "give the archive's only image this `NAME` instead of its own; repeatable")
	cmd.Flags().StringVarP(&input, "input", "i", "", "read the archive from `FILE`, as in docker load")
	cmd.Flags().StringVar(&platform, "platform", "", "linux/amd64 or linux/arm64 (default: this machine's)")
	return cmd
}

// expandTags replaces names with full references. A digest is refused, because only a registry's manifest can have it.
func expandTags(names []string) (err error) {
	for i, name := range names {
		if strings.Contains(name, "@") {
			return errs.E(errs.Invalid, "", "", "the name of a loaded or built image cannot have a digest")
		}
		if names[i], err = userstore.Ref(name); err != nil {
			return errs.E(errs.Invalid, "", "", "invalid name %.200q for an image: want [REGISTRY/]NAME[:TAG], with the name in lower case", name)
		}
	}
	return nil
}

// chooseRefs turns the names of an archive's images into references, or replaces them with tags.
func chooseRefs(names [][]string, tags []string) error {
	if len(tags) > 0 && len(names) > 1 {
		return errs.E(errs.Invalid, "", "", "--tag needs an archive with one image, but this one has %d", len(names))
	} else if len(tags) > 0 {
		names[0] = tags
		return nil
	}
	for i := range names {
		if names[i] = slices.DeleteFunc(names[i], func(name string) bool { return strings.Contains(name, "@") }); len(names[i]) == 0 {
			return errs.E(errs.Invalid, "", "", "the archive does not name its image").WithRemedy("--tag NAME")
		}
		if err := expandTags(names[i]); err != nil {
			return err
		}
	}
	return nil
}
