package imagebuild

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/cluster/jobstate"
	"github.com/unum-os/unum/internal/job/rootfs/image"
	"github.com/unum-os/unum/internal/job/rootfs/userstore"
)

// NetworkRemark describes a difference from Docker in every build that has a network.
const NetworkRemark = "RUN uses this node's network, so it can reach the services on its loopback addresses"

// Spec describes a build, with Docker's meanings.
type Spec struct {
	Context    string // an absolute path
	Dockerfile string // an absolute path; "": Inline
	Inline     string
	Target     string
	Args       map[string]string
	Labels     map[string]string
	NoNetwork  bool // for RUN
	NoCache    bool // if a build is needed, it uses no cached layers

	Bases userstore.Freshness
}

// Builder builds images for the calling user.
type Builder struct {
	Store  *userstore.Store
	Output io.Writer // for buildah's messages
	Force  bool      // run buildah even if no input has changed

	built map[string]string                                        // directories, by reference
	run   func(context.Context, *order, io.Writer) (string, error) // nil: runAsJob
}

// Check reads what a build starts from, without building or pulling.
func (s *Spec) Check(ctx context.Context) error {
	d, _, err := s.read()
	if err != nil {
		return err
	}
	n, err := d.check()
	if err != nil || len(n.uses) == 0 {
		return err
	}
	return checkSupport(n.uses, installedRelease(ctx))
}

// Images returns the names of the images that a build needs. It leaves a faulty Dockerfile to Check and Build.
func (s *Spec) Images() []string {
	d, _, err := s.read()
	if err != nil {
		return nil
	}
	_, n := d.rewrite(setting{})
	return n.images
}

// check returns what the build needs as far as the Dockerfile shows it, or refuses one that no buildah can build.
func (d *dockerfile) check() (needs, error) {
	_, n := d.rewrite(setting{})
	for _, name := range n.images {
		if _, err := userstore.Ref(name); err != nil {
			return n, errs.E(errs.Invalid, "", "", "the Dockerfile names %.200q, which is neither an earlier stage nor a valid name for an image", withoutCredentials(name))
		}
	}
	return n, checkSupport(n.uses, anyRelease)
}

// readDockerfile also accepts the default name in lower case, as Docker does.
func readDockerfile(name string) (string, error) {
	text, err := readText(name)
	if errors.Is(err, fs.ErrNotExist) && filepath.Base(name) == "Dockerfile" {
		if text, other := readText(filepath.Join(filepath.Dir(name), "dockerfile")); !errors.Is(other, fs.ErrNotExist) {
			return text, other
		}
	}
	return text, err
}

// read returns the Dockerfile, and the order as far as the specification decides it.
func (s *Spec) read() (*dockerfile, *order, error) {
	dir, err := filepath.EvalSymlinks(s.Context)
	if err != nil {
		return nil, nil, errs.Wrap(err, "read the build context", "")
	} else if st, err := os.Stat(dir); err != nil || !st.IsDir() {
		return nil, nil, errs.E(errs.Invalid, "", "", "the build context %s is not a directory", s.Context)
	}
	o := &order{Context: dir, Args: s.Args, Labels: s.Labels, NoNetwork: s.NoNetwork, NoCache: s.NoCache}
	text, ignoreFiles := s.Inline, []string{filepath.Join(dir, ".dockerignore")}
	if s.Dockerfile != "" {
		if text, err = readDockerfile(s.Dockerfile); err != nil {
			return nil, nil, errs.Wrap(err, "read the Dockerfile", "")
		}
		ignoreFiles = []string{s.Dockerfile + ".dockerignore", ignoreFiles[0]}
	}
	if o.Ignore, err = ignorePatterns(ignoreFiles...); err != nil {
		return nil, nil, err
	}
	d, err := parseDockerfile(text, s.Target, runtime.GOARCH, s.Args)
	if err != nil {
		return nil, nil, err
	}
	d.matchesNothing = emptyWildcards(dir, o.Ignore)
	return d, o, nil
}

// Build returns the directory of the image for a specification. Unless b.Force is set, it starts no job if the store has
// the result of the same inputs. Until Publish, only b's later builds know the image by its name.
func (b *Builder) Build(ctx context.Context, s *Spec, name string) (string, error) {
	ref, err := userstore.Ref(name)
	if err != nil {
		return "", err
	}
	dir, err := b.build(ctx, s, name)
	if err != nil {
		return "", errs.Wrap(err, "build", name)
	}
	if b.built == nil {
		b.built = map[string]string{}
	}
	b.built[ref] = dir
	return dir, nil
}

// Has reports whether b has built an image of that name.
func (b *Builder) Has(name string) bool { return b.find(name) != "" }

func (b *Builder) find(name string) string {
	ref, _ := userstore.Ref(name) // nothing is built under an invalid name
	return b.built[ref]
}

// Publish gives the built images their names in the store.
func (b *Builder) Publish(ctx context.Context) error {
	for ref, dir := range b.built {
		if err := b.Store.Tag(ctx, dir, ref); err != nil {
			return err
		}
	}
	return nil
}

func (b *Builder) build(ctx context.Context, s *Spec, name string) (string, error) {
	if b.Store.Processor != runtime.GOARCH {
		return "", errs.E(errs.NotSupported, "", "", "this machine builds only for linux/%s", runtime.GOARCH).WithRemedy("the same command on a node with a %s processor", b.Store.Processor)
	}
	d, o, err := s.read()
	if err != nil {
		return "", err
	}
	needed, err := d.check()
	if err != nil {
		return "", err
	}
	if slices.ContainsFunc(needed.images, func(base string) bool { return sameRef(base, name) }) {
		return "", errs.E(errs.Invalid, "", "", "the image would replace its own base, so each build would add to the one before").WithRemedy("another name for the image")
	}
	var set setting
	if o.Bases, set.bases, err = b.getBases(ctx, s, needed.images); err != nil {
		return "", err
	}
	text, needed := d.rewrite(set)
	if needed.mountsContext || hasDeepException(o.Ignore) {
		o.Copied = needed.sources
	}
	o.Store, o.Dockerfile = b.Store.Dir, []byte(text)
	inputs, err := o.fingerprint(ctx, needed.sources)
	if err != nil {
		return "", err
	}
	if dir := image.FindBuild(o.Store, inputs); dir != "" && !b.Force {
		return dir, nil
	}
	installed := anyRelease
	if len(needed.uses) > 0 || needed.startInterval {
		installed = installedRelease(ctx)
	}
	if err := checkSupport(needed.uses, installed); err != nil {
		return "", err
	}
	fmt.Fprintf(b.Output, "unum: building %s\n", name)
	if set.noStartInterval = needed.startInterval && installed <= lastWithoutStartInterval; set.noStartInterval {
		fmt.Fprintf(b.Output, "unum: HEALTHCHECK --start-interval is left out, because buildah 1.%d does not support it\n", installed)
	}
	if !s.NoNetwork {
		fmt.Fprintln(b.Output, "unum:", NetworkRemark)
	}
	set.inputs = inputs
	text, _ = d.rewrite(set)
	final, run := *o, b.run
	if final.Dockerfile = []byte(text); run == nil {
		run = runAsJob
	}
	dir, err := run(ctx, &final, b.Output)
	if err != nil {
		return "", err
	}
	if after, err := o.fingerprint(ctx, needed.sources); err != nil || after != inputs {
		return dir, err
	}
	return dir, image.RecordBuild(ctx, dir, inputs)
}

// getBases returns the directories of the named images, and their descriptions by name.
func (b *Builder) getBases(ctx context.Context, s *Spec, names []string) (dirs []string, _ map[string]base, _ error) {
	bases := map[string]base{}
	for _, name := range names {
		dir, err := b.find(name), error(nil)
		if dir == "" {
			dir, err = b.Store.Get(ctx, name, s.Bases)
		}
		if err == nil {
			err = b.Store.Complete(ctx, dir, name)
		}
		c, unreadable := image.Config(dir)
		if err = cmp.Or(err, unreadable); err != nil {
			return nil, nil, errs.Wrap(err, "get the base image", fmt.Sprintf("%.200q", name))
		}
		dirs, bases[name] = append(dirs, dir), base{baseName(dir), c}
	}
	return dirs, bases, nil
}

func sameRef(a, b string) bool {
	x, err := userstore.Ref(a)
	y, _ := userstore.Ref(b)
	return err == nil && x == y
}

// withoutCredentials cuts a name that may be USER:PASSWORD@HOST.
func withoutCredentials(name string) string {
	if _, err := userstore.Ref(name); err != nil {
		return name[strings.LastIndex(name, "@")+1:]
	}
	return name
}

// baseName returns buildah's name for a stored image.
func baseName(dir string) string {
	return "localhost/base:" + strings.TrimPrefix(jobstate.ImageDigest(dir), "sha256:")
}

// fingerprint hashes all that decides the result of an order. The path of the context does not.
func (o order) fingerprint(ctx context.Context, sources []string) (string, error) {
	files, err := hashContext(ctx, o.Context, sources, o.Ignore)
	if err != nil {
		return "", err
	}
	text, err := json.Marshal([]any{runtime.GOARCH, o.Dockerfile, o.Args, o.Labels, o.NoNetwork, files})
	return fmt.Sprintf("%x", sha256.Sum256(text)), err
}
