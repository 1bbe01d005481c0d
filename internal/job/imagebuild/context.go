package imagebuild

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"github.com/moby/patternmatcher"
	"github.com/moby/patternmatcher/ignorefile"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/base/textfile"
)

const (
	// maxText bounds a Dockerfile and a .dockerignore, in bytes.
	maxText = 1 << 20
	// maxHashed is the size, in bytes, above which a file counts by its times instead of its content.
	maxHashed = 16 << 20
)

// readText reads a small regular file.
func readText(name string) (string, error) {
	f, err := os.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0) // a pipe must not make it wait
	if err != nil {
		return "", err
	}
	defer f.Close()
	if st, err := f.Stat(); err != nil || !st.Mode().IsRegular() || st.Size() > maxText {
		return "", errs.E(errs.Invalid, "", name, "want a regular file of at most %d MiB", maxText>>20)
	}
	b, err := io.ReadAll(io.LimitReader(f, maxText))
	return string(b), err
}

// ignorePatterns reads the first of the files that exists.
func ignorePatterns(names ...string) ([]string, error) {
	for _, name := range names {
		if text, err := readText(name); err == nil {
			return ignorefile.ReadAll(textfile.NewReader(strings.NewReader(text)))
		} else if !errors.Is(err, fs.ErrNotExist) {
			return nil, err
		}
	}
	return nil, nil
}

// hasDeepException reports whether an exception can reach into a directory that it does not name. buildah would skip that directory.
func hasDeepException(ignore []string) bool {
	return slices.ContainsFunc(ignore, func(pattern string) bool {
		return strings.HasPrefix(pattern, "!") && (strings.Contains(pattern, "**") || strings.ContainsAny(path.Dir(pattern), `*?[\`))
	})
}

// emptyWildcards returns a function that reports whether a source is a wildcard that certainly matches nothing in a context.
// Its answer for a source never changes, so that all rewrites for one build agree.
func emptyWildcards(dir string, ignore []string) func(source string) bool {
	known := map[string]bool{}
	return func(source string) bool {
		if _, ok := known[source]; !ok {
			known[source] = isEmptyWildcard(dir, source, ignore)
		}
		return known[source]
	}
}

func isEmptyWildcard(dir, source string, ignore []string) bool {
	parent, pattern := path.Split(path.Clean("/" + source)[1:])
	if !strings.ContainsAny(pattern, "*?[") || strings.ContainsAny(source, "$:") {
		return false
	}
	real, _ := filepath.EvalSymlinks(filepath.Join(dir, parent))
	if real != filepath.Join(dir, parent) || strings.ContainsAny(parent, "*?[") {
		return false
	}
	entries, unreadable := os.ReadDir(real)
	matcher, err := patternmatcher.New(ignore)
	return unreadable == nil && err == nil && !slices.ContainsFunc(entries, func(e fs.DirEntry) bool {
		if matches, err := path.Match(pattern, e.Name()); !matches {
			return err != nil
		}
		ignored, _ := matcher.MatchesOrParentMatches(parent + e.Name()) // walkContext reports a bad pattern
		return !ignored || e.IsDir() && matcher.Exclusions()
	})
}

// matchSources returns the paths in a context that the patterns can reach. In doubt, that is the whole context.
func matchSources(dir string, patterns []string) (paths []string) {
	whole := []string{"."}
	for _, pattern := range patterns {
		pattern = strings.TrimPrefix(path.Clean("/"+pattern), "/")
		if strings.ContainsAny(pattern, `$"'\`) || strings.ContainsAny(path.Dir(pattern), "*?[") {
			return whole
		}
		found, _ := fs.Glob(os.DirFS(dir), pattern) // buildah reports a bad pattern
		for _, name := range found {
			if real, _ := filepath.EvalSymlinks(filepath.Join(dir, name)); real != filepath.Join(dir, name) {
				return whole
			}
		}
		if paths = append(paths, found...); len(found) == 0 || pattern == "" {
			return whole
		}
	}
	return slices.Compact(slices.Sorted(slices.Values(paths)))
}

// walkContext visits the files that a build can read in a context, whose path has no symbolic links.
func walkContext(ctx context.Context, dir string, sources, ignore []string, use func(name, rel string, e fs.DirEntry, unreadable error) error) error {
	matcher, err := patternmatcher.New(ignore)
	if err != nil {
		return errs.E(errs.Invalid, "", ".dockerignore", "%w", err)
	}
	visit := func(name string, e fs.DirEntry, unreadable error) error {
		rel, _ := filepath.Rel(dir, name) // it lies in dir
		ignored, err := matcher.MatchesOrParentMatches(rel)
		switch ignored = ignored && rel != "."; {
		case err != nil, ctx.Err() != nil:
			return errors.Join(err, ctx.Err())
		case ignored && unreadable == nil && e.IsDir() && !matcher.Exclusions():
			return fs.SkipDir
		case ignored:
			return nil
		}
		return use(name, rel, e, unreadable)
	}
	for _, source := range matchSources(dir, sources) {
		if err := filepath.WalkDir(filepath.Join(dir, source), visit); err != nil {
			return err
		}
	}
	return nil
}

// hashContext describes the files that walkContext visits.
func hashContext(ctx context.Context, dir string, sources, ignore []string) ([]byte, error) {
	sum := sha256.New()
	err := walkContext(ctx, dir, sources, ignore, func(name, rel string, e fs.DirEntry, unreadable error) error {
		if unreadable != nil || hashFile(sum, name, rel, e) != nil {
			// buildah can read the files of the user's containers too, so only a build can tell.
			io.WriteString(sum, rand.Text())
		}
		return nil
	})
	return sum.Sum(nil), err
}

// hashFile describes one file without following it, if it is a symbolic link.
func hashFile(w io.Writer, name, rel string, e fs.DirEntry) error {
	info, err := e.Info()
	if err != nil {
		return err
	}
	fmt.Fprintf(w, "%q %v\n", rel, info.Mode())
	switch {
	case e.Type() == fs.ModeSymlink:
		target, err := os.Readlink(name)
		fmt.Fprintf(w, "%q\n", target)
		return err
	case !e.Type().IsRegular():
		return nil
	case info.Size() > maxHashed:
		fmt.Fprintln(w, info.Size(), info.ModTime().UnixNano(), info.Sys().(*syscall.Stat_t).Ctim)
		return nil
	}
	f, err := os.OpenFile(name, os.O_RDONLY|syscall.O_NOFOLLOW|syscall.O_NONBLOCK, 0)
	if err != nil {
		return err
	}
	defer f.Close()
	fmt.Fprintln(w, info.Size())
	_, err = io.Copy(w, io.LimitReader(f, maxHashed+1))
	return err
}
