package s3

import (
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"

	"github.com/unum-os/unum/internal/gateway/share"
)

// address returns the bucket and the key that a request names. The bucket precedes one of the server's names in the
// host, or else begins the path.
func address(e share.Endpoint, hostPort, path string) (bucket, key string, err error) {
	host := strings.ToLower(strings.TrimSuffix((&url.URL{Host: hostPort}).Hostname(), "."))
	path = strings.TrimPrefix(path, "/")
	bucket, key, _ = strings.Cut(path, "/")
	if _, err := netip.ParseAddr(host); err == nil {
		return bucket, key, nil
	}
	own, certified := e.Hosts()
	if slices.Contains(own, host) {
		return bucket, key, nil
	}
	listed := slices.Contains(certified, host)
	for i := range min(len(host), maxBucketName+1) {
		if host[i] != '.' {
			continue
		}
		name, server := host[:i], host[i+1:]
		exists := e.Find(name) != nil
		if slices.Contains(own, server) && (exists || !listed) {
			return name, path, nil
		}
		// An unknown host that begins with a share's name could mean either style, and so another bucket.
		if exists && name != bucket && (!listed || slices.Contains(certified, server)) {
			err = refuse(http.StatusBadRequest, "InvalidRequest", "The host %q may or may not name the bucket %q. "+
				"Add %q to the setting tls-names if it does, and else the whole host.", host, name, server)
		}
	}
	return bucket, key, err
}

// maxBucketName is the length in bytes of the longest name of a share.
const maxBucketName = 63
