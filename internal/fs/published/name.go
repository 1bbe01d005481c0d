// Package published stores files under the SHA-256 of their content, and finds them by that name.
//
// A published file is an ordinary read-only copy, VOLUME/.published/UID/HASH. The package works through the mount with its caller's rights, so
// permissions, quotas, mirrors and the data policy apply, and a name grants nothing. No holder is trusted: content is verified before it is delivered.
package published

import (
	"crypto/sha256"
	"encoding/hex"
	"fmt"
	"path/filepath"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/base/errs"
)

// Dir is the directory in the root of a volume that has its published files.
const Dir = ".published"

// Name identifies a file, or a directory by its manifest.
type Name struct {
	Sum   [sha256.Size]byte
	IsDir bool
}

const filePrefix, dirPrefix = "sha256:", "sha256-dir:"

func (n Name) hex() string { return hex.EncodeToString(n.Sum[:]) }

func (n Name) String() string {
	if n.IsDir {
		return dirPrefix + n.hex()
	}
	return filePrefix + n.hex()
}

// ParseName also accepts the digits that sha256sum prints.
func ParseName(text string) (n Name, _ error) {
	digits, isDir := strings.CutPrefix(strings.ToLower(strings.TrimSpace(text)), dirPrefix)
	sum, err := hex.DecodeString(strings.TrimPrefix(digits, filePrefix))
	if err != nil || len(sum) != len(n.Sum) {
		return n, errs.E(errs.Invalid, "", "", "%.100q is not a content name: want sha256: or sha256-dir:, and 64 hexadecimal digits", text)
	}
	return Name{[sha256.Size]byte(sum), isDir}, nil
}

// A manifest has one entry for everything below a directory, parents first: "KIND HASH PATH" and a NUL.
type entry struct {
	kind byte
	name Name // zero for a directory
	path string
}

// The kinds of entries.
const kindDir, kindFile, kindProgram = 'd', 'f', 'x'

// maxManifest is the limit in bytes, enough for about two million files.
const maxManifest = 256 << 20

func (e entry) appendTo(b []byte) []byte {
	return fmt.Appendf(b, "%c %s %s\x00", e.kind, e.name.hex(), e.path)
}

func parseManifest(text string) (all []entry, _ error) {
	const pathAt = 3 + 2*sha256.Size
	for text != "" {
		line, rest, ended := strings.Cut(text, "\x00")
		if text = rest; !ended || len(line) <= pathAt {
			return nil, errManifest
		}
		name, err := ParseName(line[2 : pathAt-1])
		e := entry{line[0], name, line[pathAt:]}
		if err != nil || !slices.Contains([]byte{kindDir, kindFile, kindProgram}, e.kind) || !filepath.IsLocal(e.path) || e.path != filepath.Clean(e.path) {
			return nil, errManifest
		}
		all = append(all, e)
	}
	return all, nil
}

var errManifest = errs.E(errs.Corrupt, "", "", "the name is not that of a published directory")
