package shim

import (
	"errors"
	"os"
	"path/filepath"
	"slices"
	"strings"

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
