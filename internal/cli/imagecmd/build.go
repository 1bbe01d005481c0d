package imagecmd

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime"
	"strings"

	"github.com/spf13/cobra"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cli/cmdenv"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/imagebuild"
	"github.com/unum-os/unum/internal/job/rootfs/userstore"
)

func buildCommand() *cobra.Command {
	var spec imagebuild.Spec
	var tags, args, labels []string
	var pull bool
	cmd := &cobra.Command{
		Use:   "build [DIRECTORY]",
		Short: "Build an image from a Dockerfile",
		Long: `Build an image from the files of a directory, by default the current one, and print its digest. All nodes
can then run it without a registry. The build is a job on this machine with your rights, and needs
buildah. Base images come from your images, and are pulled if they are missing. Existing jobs and
services keep their image.`,
		Example: `  unum image build --tag shop:2
  unum image build -t shop:2 --file docker/Dockerfile --target production --build-arg VERSION=2 src`,
		Args: cobra.MaximumNArgs(1),
		RunE: func(cmd *cobra.Command, dirs []string) (err error) {
			if len(tags) == 0 {
				return errs.E(errs.Invalid, "image build", "", "--tag is required")
			}
			name := tags[0]
			if err := expandTags(tags); err != nil {
				return err
			}
			if spec.Context, err = filepath.Abs(append(dirs, ".")[0]); err != nil {
				return err
			}
			if spec.Dockerfile, err = filepath.Abs(cmp.Or(spec.Dockerfile, spec.Context+"/Dockerfile")); err != nil {
				return err
			}
			spec.Args, spec.Labels = pairs(args, os.LookupEnv), pairs(labels, func(string) (string, bool) { return "", true })
			if pull {
				spec.Bases = userstore.Fresh
			}
			store, err := openStore(cmd.Context(), runtime.GOARCH)
			if err != nil {
				return err
			}
			store.Progress = cmd.ErrOrStderr()
			builder := imagebuild.Builder{Store: store, Output: store.Progress, Force: true}
			dir, err := builder.Build(cmd.Context(), &spec, name)
			for i := 0; err == nil && i < len(tags); i++ {
				err = store.Tag(cmd.Context(), dir, tags[i])
			}
			if err == nil {
				_, err = fmt.Fprintln(cmd.OutOrStdout(), jobstate.ImageDigest(dir))
			}
			return err
		},
	}
	f := cmd.Flags()
	f.StringArrayVarP(&tags, "tag", "t", nil, "give the image this `NAME`; required, and repeatable")
	f.StringVarP(&spec.Dockerfile, "file", "f", "", "read the instructions from `FILE` (default: the directory's Dockerfile)")
	f.StringVar(&spec.Target, "target", "", "build this `STAGE` (default: the last)")
	f.StringArrayVar(&args, "build-arg", nil, "set an argument, as `NAME[=VALUE]`; without a value, from the environment; repeatable")
	f.StringArrayVar(&labels, "label", nil, "give the image a label, as `NAME=VALUE`; repeatable")
	f.BoolVar(&spec.NoCache, "no-cache", false, "run every instruction again, instead of using cached layers")
	f.BoolVar(&pull, "pull", false, "ask the registries for newer base images")
	return cmd
}

// pairs reads a list of NAME=VALUE. otherwise supplies the value of a bare name.
func pairs(list []string, otherwise func(name string) (string, bool)) map[string]string {
	all := map[string]string{}
	for _, pair := range list {
		name, value, ok := strings.Cut(pair, "=")
		if !ok {
			value, ok = otherwise(name)
		}
		if ok {
			all[name] = value
		}
	}
	return all
}

// buildStep returns the hidden subcommand for one of a build's processes.
func buildStep(name string, run func(context.Context) error) *cobra.Command {
	return &cobra.Command{
		Use:     name,
		Short:   "Run a part of a build",
		Example: "  unum image " + name,
		Hidden:  true,
		Args:    cobra.NoArgs,
		RunE: func(cmd *cobra.Command, _ []string) error {
			err := run(cmd.Context())
			if errors.Is(err, imagebuild.ErrFailed) { // only the user's command says so
				return cmdenv.Exit(1)
			}
			return err
		},
	}
}
