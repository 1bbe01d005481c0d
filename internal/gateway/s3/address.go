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
		below := slices.Contains(own, server)
		// A name in an administrator's certificate may be that of the server, although it begins like a share.
		if below && (!listed || exists && e.Find(bucket) == nil) {
			return name, path, nil
		}
		if exists && (below || name != bucket && (!listed || slices.Contains(certified, server))) {
			err = refuse(http.StatusBadRequest, "InvalidRequest", "The host %q may or may not name the bucket %q. "+
				"If it does not, add it to the setting tls-names. If it does, add %q, and cover the host only by a wildcard in the certificate.", host, name, server)
		}
	}
	return bucket, key, err
}

// maxBucketName is the length in bytes of the longest name of a share.
const maxBucketName = 63
