package imagecmd

import (
	"context"
	"fmt"
	"io"
	"os"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/units"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/frontend"
	"github.com/unum-os/unum/internal/job/rootfs/registry"
	"github.com/unum-os/unum/internal/job/rootfs/userstore"
)

// maxPassword bounds a password, in bytes. Some registries take a whole key file.
const maxPassword = 64 << 10

// openStore returns the caller's images for a platform.
func openStore(ctx context.Context, platform string) (*userstore.Store, error) {
	processor := strings.TrimPrefix(platform, "linux/")
	if processor != "amd64" && processor != "arm64" {
		return nil, errs.E(errs.Invalid, "", "", "--platform %q: want linux/amd64 or linux/arm64", platform)
	}
	dir, err := userstore.Dir(ctx)
	return &userstore.Store{Dir: dir, Processor: processor}, err
}

// request is one pull.
type request struct {
	registry.Options
	platform string
	refresh  bool      // ask the registry even if the image is stored
	complete bool      // add what an image of an earlier release lacks
	progress io.Writer // may be nil
}

func (r *request) run(ctx context.Context, ref string) (dir string, err error) {
	if _, err := userstore.Ref(ref); err != nil {
		return "", err
	}
	store, err := openStore(ctx, r.platform)
	if err != nil {
		return "", err
	}
	store.Registry, store.Progress = r.Options, r.progress
	if dir = store.Find(ref); dir == "" || r.refresh {
		return store.Pull(ctx, ref)
	}
	if r.complete {
		_ = store.Complete(ctx, dir, ref) // it still runs as before, and the caller warns
	}
	return dir, nil
}

func registryFlags(cmd *cobra.Command, o *registry.Options) {
	cmd.Flags().BoolVar(&o.PlainHTTP, "plain-http", false, "allow HTTP without TLS, which exposes your credentials to the network")
	cmd.Flags().Var(units.DurationFlag(&o.Stall, registry.DefaultStall), "stall", "give up when the registry sends nothing for this long")
}

func pullCommand() *cobra.Command {
	r := request{refresh: true, progress: os.Stderr}
	var quiet, asJSON bool
	cmd := &cobra.Command{
		Use:   "pull REF",
		Short: "Download an image, or update its tag",
		Long: `Ask the registry which image REF names now, download it unless you have it, and print its digest.
Existing jobs and services keep their image. REF is [REGISTRY/]NAME[:TAG][@sha256:DIGEST];
the defaults are Docker Hub and the tag latest.`,
		Example: `  unum image pull nginx:1.27
  unum image pull --platform linux/arm64 registry.example.org/shop/web:2`,
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: completeImages,
		RunE: func(cmd *cobra.Command, args []string) error {
			if quiet {
				r.progress = nil
			}
			if !cmd.Flags().Changed("platform") {
				r.platform = runtime.GOARCH
			}
			dir, err := r.run(cmd.Context(), args[0])
			if err != nil {
				return err
			}
			if asJSON {
				return cmdenv.JSON(cmd.OutOrStdout(), map[string]string{"digest": jobstate.ImageDigest(dir), "directory": dir})
			}
			_, err = fmt.Fprintln(cmd.OutOrStdout(), jobstate.ImageDigest(dir))
			return err
		},
	}
	registryFlags(cmd, &r.Options)
	cmd.Flags().StringVar(&r.platform, "platform", "", "linux/amd64 or linux/arm64 (default: this machine's)")
	cmd.Flags().BoolVarP(&quiet, "quiet", "q", false, "show no progress")
	cmd.Flags().BoolVar(&asJSON, "json", false, "as JSON")
	return cmd
}

func locateCommand() *cobra.Command {
	var progress, complete bool
	cmd := &cobra.Command{
		Use:     frontend.ImageLocate + " REF PROCESSOR",
		Short:   "Pull an image unless it is stored, and print its directory",
		Example: "  unum image locate nginx:1.27 amd64",
		Hidden:  true,
		Args:    cobra.ExactArgs(2),
		RunE: func(cmd *cobra.Command, args []string) error {
			r := request{platform: args[1], complete: complete}
			if progress {
				r.progress = os.NewFile(3, "progress")
			}
			dir, err := r.run(cmd.Context(), args[0])
			if err == nil {
				_, err = fmt.Fprintln(cmd.OutOrStdout(), dir)
			}
			return err
		},
	}
	cmd.Flags().BoolVar(&complete, "complete", false, "fetch what an earlier release did not store")
	cmd.Flags().BoolVar(&progress, "progress", false, "show the progress on descriptor 3")
	return cmd
}

func loginCommand() *cobra.Command {
	var o registry.Options
	var user string
	cmd := &cobra.Command{
		Use:   "login REGISTRY",
		Short: "Store your credentials for a registry",
		Long: `Read a password or token from the terminal or standard input, check it with the registry, and
store it where Docker does: in ~/.docker/config.json, or with the credential helper that this
file names. DOCKER_CONFIG selects another directory. Docker need not be installed.`,
		Example:           "  unum image login registry.example.org --username ana < token.txt",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE: func(cmd *cobra.Command, args []string) error {
			if user == "" {
				return errs.E(errs.Invalid, "image login", "", "--username is required")
			}
			b, err := cmdenv.Input(cmd.Context(), "password", maxPassword+1, true)
			if err != nil {
				return err
			}
			password := strings.TrimRight(string(b), "\r\n")
			if password == "" || len(b) > maxPassword {
				return errs.E(errs.Invalid, "image login", "", "the password must have 1 to %d bytes", maxPassword)
			}
			if err := registry.Login(cmd.Context(), args[0], user, password, o); err != nil {
				return err
			}
			_, err = fmt.Fprintf(cmd.OutOrStdout(), "logged in to %s\n", args[0])
			return err
		},
	}
	registryFlags(cmd, &o)
	cmd.Flags().StringVarP(&user, "username", "u", "", "your `NAME` at the registry")
	return cmd
}

func logoutCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "logout REGISTRY",
		Short:             "Forget your credentials for a registry",
		Example:           "  unum image logout registry.example.org",
		Args:              cobra.ExactArgs(1),
		ValidArgsFunction: cobra.NoFileCompletions,
		RunE:              func(_ *cobra.Command, args []string) error { return registry.Logout(args[0]) },
	}
}
