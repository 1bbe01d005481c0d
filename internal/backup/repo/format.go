package repo

import (
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
	"github.com/unum-os/unum/internal/fs/archive"
)

const (
	// formatRaw is the format of release 0.4, whose parts are not compressed.
	formatRaw = 1
	// formatIndexed adds compression, file indexes, seals and copies of small archives.
	formatIndexed = 2
	// partSize is how many bytes of an archive go into one part.
	partSize = 16 << 20
	// maxPart bounds a stored part, in bytes. Encryption adds a header and 16 bytes per 64 KiB.
	maxPart = partSize + 1<<20
	// maxManifest bounds a manifest and a table of contents, in bytes.
	maxManifest = 64 << 20
	// maxIndex bounds an index, in bytes, and thereby one volume's archive to over 60 TiB.
	maxIndex = 512 << 20
	// maxParts bounds the parts of an archive whose index is lost. No index within maxIndex lists more.
	maxParts = maxIndex / 100
	// maxDefinitions bounds the cluster's definitions, in bytes.
	maxDefinitions = 2 << 30
	// MaxChain bounds the archives of a chain.
	MaxChain = 1000
)

// Names in a repository.
const (
	configName      = "repository.json"
	unfinishedName  = "unfinished.json"
	manifestDir     = "backups/"
	dataDir         = "data/"
	indexName       = "index.json"
	copySuffix      = ".copy"   // of the second object with a part's bytes
	damagedName     = "damaged" // beside an index: verification has failed; not empty if it decoded the archive
	contentsName    = "contents"
	definitionsName = "definitions"
	idLayout        = "20060102T150405Z"
)

func manifestName(id string) string     { return manifestDir + id + ".json" }
func archiveDir(id, name string) string { return dataDir + id + "/" + name + "/" }
func volumeName(number uint32) string   { return fmt.Sprint("volume-", number) }

func validID(id string) bool {
	t, err := time.Parse(idLayout, id)
	return err == nil && t.Format(idLayout) == id
}

func checksum(b []byte) string { return fmt.Sprintf("%x", sha256.Sum256(b)) }

func isHex(s string, bytes int) bool {
	return len(s) == 2*bytes && strings.Trim(s, "0123456789abcdef") == ""
}

func errDamaged(name, why string) error {
	return errs.E(errs.Corrupt, "", "", "%s is damaged: %s", name, why)
}

func errMissing(name string) error { return errs.E(errs.Corrupt, "", "", "%s is missing", name) }

// document is a JSON object of a repository.
type document interface{ valid() bool }

// formatOf returns the oldest format that has all of a document, so that earlier releases refuse only what they must.
func formatOf(d document) int {
	switch d := d.(type) {
	case *Manifest:
		return max(d.Format, formatRaw)
	case *seal:
		return formatIndexed
	case *index:
		if slices.ContainsFunc(d.Parts, func(p part) bool { return p.kind != kindRaw }) {
			return formatIndexed
		}
	}
	return formatRaw
}

// envelope surrounds every document.
type envelope struct {
	Version int             `json:"unum_backup"`
	Sum     string          `json:"sha256"` // of Body, byte for byte
	Body    json.RawMessage `json:"body"`
}

func encode(d document) []byte {
	body, err := json.MarshalIndent(d, "", " ")
	if err != nil {
		panic(err)
	}
	return fmt.Appendf(nil, `{"unum_backup": %d, "sha256": %q, "body": %s}`+"\n", formatOf(d), checksum(body), body)
}

func decode(name string, data []byte, d document) error {
	var e envelope
	switch err := json.Unmarshal(data, &e); {
	case e.Version > formatIndexed:
		return errs.E(errs.NotSupported, "", "", "%s has format %d, but this version of unum supports format %d", name, e.Version, formatIndexed).WithRemedy("upgrade unum")
	case err != nil || e.Version < 1 || e.Sum != checksum(e.Body):
		return errDamaged(name, "its checksum does not match")
	case json.Unmarshal(e.Body, d) != nil || !d.valid():
		return errDamaged(name, "its content is invalid")
	}
	return nil
}

// config says whose repository this is. Only Create needs it.
type config struct {
	ID      string `json:"id"`
	Cluster string `json:"cluster"`
}

func (c *config) valid() bool { return c.ID != "" && c.Cluster != "" }

// Manifest describes a backup. It is not encrypted.
type Manifest struct {
	ID          string    `json:"id"`               // sorts after those of earlier backups, whatever the clock says
	Format      int       `json:"format,omitempty"` // of the archives that this backup has written; 0 means formatRaw
	Time        time.Time `json:"time"`
	Cluster     string    `json:"cluster"`
	Recipients  string    `json:"recipients,omitempty"` // a hash of the public keys, if it is encrypted
	Contents    Archive   `json:"contents"`
	Definitions Archive   `json:"definitions"`
	Chains      []Chain   `json:"volumes"`
	Failed      []uint32  `json:"failed,omitempty"`  // volumes that could not be read, and have no chain
	Skipped     []uint32  `json:"skipped,omitempty"` // as in Capture
	Lost        int       `json:"lost,omitempty"`    // how many of those were mounted; the contents list them
}

// partial is an error if the backup lacks a volume or files.
func (m *Manifest) partial() error {
	if len(m.Failed) == 0 {
		if slices.ContainsFunc(m.Chains, func(c Chain) bool { return c.Omitted != nil }) {
			return ErrOmitted
		}
		return nil
	}
	return errs.E(errs.Corrupt, "", "", "partial: %d of %d volumes could not be read", len(m.Failed), len(m.Failed)+len(m.Chains))
}

// Chain lists the archives of a volume in the order in which they are applied.
type Chain struct {
	Number   uint32    `json:"number"`
	Files    uint64    `json:"files"`
	Bytes    uint64    `json:"bytes"`
	Archives []Archive `json:"archives"`
	// Omitted lists the paths that the chain's only archive lacks. In an unfinished backup, it may lack some.
	Omitted *Archive `json:"omitted,omitempty"`
}

func (c *Chain) last() *Archive { return &c.Archives[len(c.Archives)-1] }

// Archive refers to a stored stream.
type Archive struct {
	Dir      string `json:"dir"`
	Index    string `json:"index,omitempty"` // its checksum; empty while the archive is being written
	Size     int64  `json:"size"`            // of all its objects but the index
	Snapshot string `json:"snapshot,omitempty"`
	Taken    int64  `json:"taken,omitempty"` // in nanoseconds since 1970
}

// SnapshotID identifies the snapshot that a volume's archive holds.
func (a *Archive) SnapshotID() archive.Snapshot {
	return archive.Snapshot{Name: a.Snapshot, Time: a.Taken}
}

// writer returns the ID of the backup that wrote the archive.
func (a *Archive) writer() string {
	id, _, _ := strings.Cut(strings.TrimPrefix(a.Dir, dataDir), "/")
	return id
}

func (m *Manifest) valid() bool {
	numbers := map[uint32]bool{}
	for _, c := range m.Chains {
		id := ""
		for _, a := range c.Archives {
			if a.writer() <= id || !validID(a.writer()) || a.Dir != archiveDir(a.writer(), volumeName(c.Number)) || a.Size < 0 {
				return false
			}
			id = a.writer()
		}
		if id != m.ID || len(c.Archives) > MaxChain || numbers[c.Number] ||
			c.Omitted != nil && (len(c.Archives) > 1 || c.Omitted.Dir != omittedDir(m.ID, c.Number)) {
			return false
		}
		numbers[c.Number] = true
	}
	return validID(m.ID) && m.Format <= formatIndexed && len(m.Chains) > 0 &&
		m.Contents.Dir == archiveDir(m.ID, contentsName) && m.Definitions.Dir == archiveDir(m.ID, definitionsName)
}

// Encrypted reports whether reading the backup needs a key.
func (m *Manifest) Encrypted() bool { return m.Recipients != "" }

// Full reports whether the backup needs no archive of an earlier one.
func (m *Manifest) Full() bool {
	return !slices.ContainsFunc(m.Chains, func(c Chain) bool { return len(c.Archives) > 1 })
}

// Totals returns the number and size of the backup's files, and the bytes that it added to the repository.
func (m *Manifest) Totals() (files, bytes, added uint64) {
	added = uint64(m.Contents.Size + m.Definitions.Size)
	for _, c := range m.Chains {
		files, bytes, added = files+c.Files, bytes+c.Bytes, added+uint64(c.last().Size)
	}
	return files, bytes, added
}

// archives returns all that the backup needs.
func (m *Manifest) archives() []Archive {
	all := []Archive{m.Contents, m.Definitions}
	for _, c := range m.Chains {
		all = append(all, c.Archives...)
		if c.Omitted != nil {
			all = append(all, *c.Omitted)
		}
	}
	return all
}

// chain returns that of a volume, or nil.
func (m *Manifest) chain(number uint32) *Chain {
	if i := slices.IndexFunc(m.Chains, func(c Chain) bool { return c.Number == number }); i >= 0 {
		return &m.Chains[i]
	}
	return nil
}

// contents is the encrypted counterpart of a manifest.
type contents struct {
	ID          string   `json:"id"`
	Mount       string   `json:"mount"`
	Definitions string   `json:"definitions"`    // their checksum
	Volumes     []Volume `json:"volumes"`        // parents first
	Lost        []Volume `json:"lost,omitempty"` // as in Capture
}

// Volume is a volume in a backup.
type Volume struct {
	Number uint32 `json:"number"`
	Name   string `json:"name"`
	Path   []byte `json:"path"`  // of its mount point, relative to the root volume
	Taken  int64  `json:"taken"` // the time of its snapshot
}

func (c *contents) valid() bool {
	for _, v := range c.Volumes {
		if v.Name == "" || (v.Number == 0) != (len(v.Path) == 0) || !archive.ValidPath(string(v.Path)) {
			return false
		}
	}
	return true
}

// index lists the parts of an archive in order.
type index struct {
	Dir       string `json:"dir"`
	Parts     []part `json:"parts"`
	Copied    bool   `json:"copied,omitempty"`     // each of Parts has a copy
	FileIndex []part `json:"file_index,omitempty"` // of archive.WriteIndex; each part has a copy
	Seal      []part `json:"seal,omitempty"`       // each part has a copy
}

func (x *index) valid() bool {
	for _, list := range [][]part{x.Parts, x.FileIndex, x.Seal} {
		for i, p := range list {
			if p.number != i || p.sum == "" {
				return false
			}
		}
	}
	return len(x.Parts) > 0
}

// object is a part or its copy.
type object struct {
	name string
	part
}

// objects returns all that the index refers to.
func (x *index) objects() (all []object) {
	for _, p := range slices.Concat(x.Parts, x.FileIndex, x.Seal) {
		if all = append(all, object{p.String(), p}); x.Copied || p.kind.describesArchive() {
			all = append(all, object{p.String() + copySuffix, p})
		}
	}
	return all
}

// partKind says what a part holds. It ends the part's name.
type partKind string

const (
	kindRaw        partKind = ".part"
	kindCompressed partKind = ".zst.part"
	kindFileIndex  partKind = ".index" // compressed too
	kindSeal       partKind = ".seal"  // compressed too
)

// describesArchive reports whether such a part is about a volume's archive rather than a piece of it, and so has a copy.
func (k partKind) describesArchive() bool { return k == kindFileIndex || k == kindSeal }

// part is described completely by its name, so a listing tells what an interrupted run has stored.
type part struct {
	number int
	size   int64
	// tag is half the SHA-256 of the plain stream up to the part's end. It confirms a guess only to
	// someone who knows everything before it, including file times to the nanosecond.
	tag  string
	sum  string // SHA-256 of the stored bytes
	kind partKind
}

// content identifies a part's plain bytes and their place. Encrypting those again gives another size and checksum.
func (p part) content() part { return part{number: p.number, tag: p.tag, kind: p.kind} }

func (p part) String() string {
	return fmt.Sprintf("%08d-%d-%s-%s%s", p.number, p.size, p.tag, p.sum, p.kind)
}

func (p part) MarshalText() ([]byte, error) { return []byte(p.String()), nil }

func (p *part) UnmarshalText(text []byte) error {
	stem, suffix, _ := strings.Cut(string(text), ".")
	p.kind = partKind("." + suffix)
	if f := strings.SplitN(stem, "-", 4); len(f) == 4 && slices.Contains([]partKind{kindRaw, kindCompressed, kindFileIndex, kindSeal}, p.kind) {
		p.number, _ = strconv.Atoi(f[0]) // a bad number does not survive the comparison below
		p.size, _ = strconv.ParseInt(f[1], 10, 64)
		p.tag, p.sum = f[2], f[3]
		if p.String() == string(text) && p.size <= maxPart && isHex(p.tag, tagSize) && isHex(p.sum, sha256.Size) {
			return nil
		}
	}
	return errs.E(errs.Corrupt, "", "", "invalid name of a part")
}
