package view

import (
	"cmp"
	"fmt"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/ids"
	"github.com/unum-os/unum/internal/base/printable"
	"github.com/unum-os/unum/internal/control/api"
)

// ShareJSON is a share as --json shows it.
type ShareJSON struct {
	Name         string            `json:"name"`
	Path         string            `json:"path"`
	Protocols    []string          `json:"protocols"`
	ReadOnly     bool              `json:"read_only"`
	NoRootSquash bool              `json:"no_root_squash"`
	AnyPort      bool              `json:"any_port"`
	Public       bool              `json:"public"`
	CORS         []string          `json:"cors"`
	Allow        []string          `json:"allow"`
	Address      string            `json:"address"`
	Created      time.Time         `json:"created"`
	Servers      []ShareServerJSON `json:"servers"`
	Problems     []string          `json:"problems"`
}

// ShareServerJSON says where one node serves a share. It omits the protocols that the node does not serve.
type ShareServerJSON struct {
	Node    string `json:"node"`
	Host    string `json:"host"`
	NFS     string `json:"nfs,omitempty"` // HOST:/NAME
	NFSPort uint32 `json:"nfs_port,omitempty"`
	S3      string `json:"s3,omitempty"`     // the endpoint's URL
	WebDAV  string `json:"webdav,omitempty"` // the folder's URL
}

// chosen returns the words whose flags are set.
func chosen(words []string, flags ...bool) []string {
	out := []string{}
	for i, set := range flags {
		if set {
			out = append(out, words[i])
		}
	}
	return out
}

// ToShareJSON converts a share.
func ToShareJSON(s *api.Share) ShareJSON {
	j := ShareJSON{Name: s.Name, Path: string(s.Path), Protocols: chosen([]string{"nfs", "s3", "webdav"}, s.Nfs, s.S3, s.Webdav),
		ReadOnly: s.ReadOnly, NoRootSquash: s.NoRootSquash, AnyPort: s.AnyPort, Allow: append([]string{}, s.Allow...), Address: s.Address,
		Public: s.Public, CORS: append([]string{}, s.Cors...),
		Created: s.Created.AsTime(), Servers: []ShareServerJSON{}, Problems: append([]string{}, s.Problems...)}
	for _, x := range s.Servers {
		j.Servers = append(j.Servers, toShareServerJSON(s.Name, x))
	}
	return j
}

// Options names the flags of unum share add that are set.
func (j *ShareJSON) Options() []string {
	options := chosen([]string{"public", "read-only", "no-root-squash", "any-port"}, j.Public, j.ReadOnly, j.NoRootSquash, j.AnyPort)
	for _, origin := range j.CORS {
		options = append(options, "cors="+origin)
	}
	return options
}

func toShareServerJSON(name string, x *api.ShareServer) ShareServerJSON {
	j := ShareServerJSON{Node: ids.Node(x.Node).String(), Host: x.Host, NFSPort: x.NfsPort}
	if x.NfsPort != 0 {
		j.NFS = net.JoinHostPort(x.Host, "/"+name)
	}
	if x.S3Port != 0 {
		j.S3 = "https://" + net.JoinHostPort(x.Host, strconv.Itoa(int(x.S3Port)))
	}
	if x.WebdavPort != 0 {
		j.WebDAV = "https://" + net.JoinHostPort(x.Host, strconv.Itoa(int(x.WebdavPort))) + "/" + name + "/"
	}
	return j
}

// standardNFSPort is the port that NFS clients assume.
const standardNFSPort = 2049

// PublicUploads warns whoever makes a share public.
const PublicUploads = "Anybody can read new uploads, even with S3's private ACL, unless their directory is private (chmod o=)."

// ShareInstructions says where a share is served, and what to type on a client.
func ShareInstructions(s *api.Share) string {
	var b strings.Builder
	path := printable.String(string(s.Path))
	if len(s.Servers) == 0 {
		return fmt.Sprintf("No node serves %s as %s.\n", path, s.Name)
	}
	var hosts []string
	for _, x := range s.Servers {
		name := x.Host
		if id := ids.Node(x.Node).String(); id != name {
			name += " (" + id + ")"
		}
		hosts = append(hosts, name)
	}
	fmt.Fprintf(&b, "%s is shared as %s at %s.\n", path, s.Name, strings.Join(hosts, ", "))

	// The examples use the first server that has all protocols, if there is one.
	x := s.Servers[max(0, slices.IndexFunc(s.Servers, func(x *api.ShareServer) bool {
		return s.Nfs == (x.NfsPort != 0) && s.S3 == (x.S3Port != 0) && s.Webdav == (x.WebdavPort != 0)
	}))]
	at := toShareServerJSON(s.Name, x)
	if at.NFS != "" {
		options := ""
		if x.NfsPort != standardNFSPort {
			options = fmt.Sprintf(",port=%d", x.NfsPort)
		}
		if s.ReadOnly {
			options += ",ro"
		}
		fmt.Fprintf(&b, "\nNFS, on Linux:\n  sudo mkdir -p /mnt/%[1]s && sudo mount -t nfs -o vers=4%[2]s %[3]s /mnt/%[1]s\n", s.Name, options, at.NFS)
		fmt.Fprintf(&b, "NFS, on macOS:\n  mkdir -p ~/%[1]s && sudo mount -t nfs -o vers=4.0,resvport%[2]s %[3]s ~/%[1]s\n", s.Name, options, at.NFS)
	}
	if at.S3 == "" && at.WebDAV == "" {
		return b.String()
	}
	if len(s.Cors) > 0 {
		fmt.Fprintf(&b, "\nWeb pages from these origins may use it: %s\n", strings.Join(s.Cors, ", "))
	}
	if s.Public {
		fmt.Fprintf(&b, "\nThe share is public. The files that every user may read need no key: %sFILE\n", cmp.Or(at.WebDAV, at.S3+"/"+s.Name+"/"))
		fmt.Fprintln(&b, PublicUploads)
	}
	b.WriteString("\nFirst, on this node:\n  (umask 077; unum key create > unum-key.sh)\n")
	awsTrust, curlTrust, files := "", "", "that file"
	if !x.CustomCertificate {
		b.WriteString("  unum share certificate > unum-ca.pem\n")
		awsTrust, curlTrust, files = " --ca-bundle unum-ca.pem", " --cacert unum-ca.pem", "both files"
	}
	fmt.Fprintf(&b, "Copy %s to the client, keeping the key private, and load the key there:\n  . ./unum-key.sh\n", files)
	if at.S3 != "" {
		fmt.Fprintf(&b, "S3:\n  aws --endpoint-url %s%s s3 ls s3://%s\n", at.S3, awsTrust, s.Name)
	}
	if at.WebDAV != "" {
		fmt.Fprintf(&b, "WebDAV, with the key's ID as the user name and its secret as the password:\n"+
			"  curl%s -u \"$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY\" -X PROPFIND -H 'Depth: 1' %s\n", curlTrust, at.WebDAV)
	}
	if x.CustomCertificate {
		fmt.Fprintf(&b, "The node has its own certificate. Replace %s with a name that the certificate includes.\n", x.Host)
	}
	return b.String()
}
