package shim

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"

	"github.com/unum-os/unum/internal/job/jobapi"
)

// CRIU runs as root among the job's mounts. It must take neither code nor settings from an image or its layer.

// inImage is the argument of ToolArg for such a job.
const inImage = "image"

// toolSettings returns the names in /etc through which CRIU or its libraries would load code, with harmless contents.
func toolSettings() map[string]string {
	nss := "hosts: files dns\n" // both are built into the C library, unlike its defaults
	for db := range strings.FieldsSeq("aliases ethers group gshadow initgroups netgroup networks passwd protocols publickey rpc services shadow") {
		nss += db + ": files\n"
	}
	return map[string]string{"ld.so.preload": "", "criu": "", "gnutls": "", "nsswitch.conf": nss}
}

// protected reports whether path is of that type, and only root can change it or, in a directory, root's entries.
func protected(path string, kind uint32) bool {
	var st unix.Stat_t
	return unix.Lstat(path, &st) == nil && st.Mode&unix.S_IFMT == kind && st.Uid == 0 &&
		(st.Mode&0o022 == 0 || kind == unix.S_IFDIR && st.Mode&unix.S_ISVTX != 0)
}

// checkToolSettings refuses a job's root in which CRIU could find other settings than toolSettings. An entry point
// that starts as root can change them, or give them to the user that it becomes.
func checkToolSettings(root string) error {
	for _, dir := range []string{"/", "/etc", filepath.Dir(jobapi.CRIUCache)} {
		if !protected(root+dir, unix.S_IFDIR) {
			return fmt.Errorf("the job has opened %s to other users, and CRIU would read settings there as root", dir)
		}
	}
	if st, err := os.Lstat(root + "/tmp"); err != nil || !st.IsDir() {
		return errors.New("the job has replaced /tmp, which CRIU would use as root")
	}
	for name, text := range toolSettings() {
		if path := root + "/etc/" + name; !protected(path, unix.S_IFREG) || !hasText(path, text) {
			return fmt.Errorf("the job has changed /etc/%s, which CRIU would read as root", name)
		}
	}
	if _, err := os.Stat(jobapi.CRIUCache); err != nil { // to examine the kernel, CRIU uses libraries with further settings
		return fmt.Errorf("the node lacks CRIU's cache, which needs a tmpfs at /run: %w", err)
	}
	return nil
}

func hasText(path, text string) bool {
	if st, err := os.Stat(path); err != nil || st.Size() != int64(len(text)) {
		return false
	}
	b, err := os.ReadFile(path)
	return err == nil && string(b) == text
}

// SelfContained reports whether a command starts CRIU with its own loader and libraries.
func SelfContained(argv []string) bool { return len(argv) > 1 && filepath.Base(argv[0]) == "ld.so" }

// isolateTool returns CRIU's arguments and environment, and gives it the node's cache in place of the job's.
func isolateTool(argv []string, cache []byte) (_, env []string, _ error) {
	if !SelfContained(argv) {
		return nil, nil, errors.New("CRIU would use the image's libraries")
	}
	os.Remove(jobapi.CRIUCache)
	f, err := os.OpenFile(jobapi.CRIUCache, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return nil, nil, err
	}
	_, err = f.Write(cache)
	const nowhere = "/proc/self/fdinfo" // it exists, and can hold neither programs nor plug-ins
	return slices.Insert(argv, 1, "--inhibit-cache"), []string{"PATH=" + nowhere, "CRIU_LIBS_DIR=" + nowhere, "GNUTLS_NO_IMPLICIT_INIT=1"}, errors.Join(err, f.Close())
}
