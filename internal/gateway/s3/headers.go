package s3

import (
	"net/http"
	"strings"
)

const (
	// guardedAlways lists the headers that promise something even in a read.
	guardedAlways = "x-amz-server-side-encryption-customer-* x-amz-expected-bucket-owner"
	// guardedInChanges lists the headers by which a change asks for a condition, protection, verification or other
	// content. To ignore one would break a promise.
	guardedInChanges = "if-* x-amz-if-* x-amz-copy-source-* x-amz-source-expected-bucket-owner" +
		" x-amz-server-side-encryption* x-amz-object-lock-* x-amz-grant-* x-amz-checksum-*" +
		" content-range x-amz-write-offset-bytes x-amz-rename-source* x-amz-tagging x-amz-website-redirect-location"
	// checksumHeaders are honoured by every operation that has content.
	checksumHeaders = "x-amz-checksum-crc32 x-amz-checksum-crc32c x-amz-checksum-crc64nvme x-amz-checksum-sha1 x-amz-checksum-sha256" +
		" x-amz-checksum-algorithm x-amz-checksum-mode"
	// meaningfulIfEmpty lists the headers of a change that an empty value does not cancel. Without the last three, a
	// client's mistake would overwrite an object.
	meaningfulIfEmpty = "x-amz-meta-* x-amz-copy-source x-amz-copy-source-if-match if-match"
)

// onlyValues lists the supported values of the headers that have others.
var onlyValues = map[string]string{
	"x-amz-acl":                        privateACLs,
	"x-amz-storage-class":              "STANDARD STANDARD_IA ONEZONE_IA INTELLIGENT_TIERING REDUCED_REDUNDANCY GLACIER_IR", // these differ only in price
	"x-amz-bucket-object-lock-enabled": "false False",
	"x-amz-object-lock-legal-hold":     "OFF",
	"x-amz-metadata-directive":         "COPY REPLACE",
	"x-amz-checksum-type":              composite + " " + fullObject,
}

func (c *call) reads() bool { return c.r.Method == http.MethodGet || c.r.Method == http.MethodHead }

// checkHeaders drops empty headers, and refuses those that the operation must not ignore.
func (c *call) checkHeaders(op *operation) error {
	for key, values := range c.header {
		name, value := strings.ToLower(key), strings.Join(values, ",")
		only, restricted := onlyValues[name]
		if name == "x-amz-acl" && c.bucket.Export != nil && c.bucket.Public {
			only += " " + publicACL
		}
		switch {
		case value == "" && (c.reads() || !listed(meaningfulIfEmpty, name)):
			delete(c.header, key)
		case c.reads() && !listed(guardedAlways, name):
		case restricted && !listed(only, value):
			return unsupported("%s: %q is not supported. The supported values are: %s.", name, value, only)
		case restricted, listed(checksumHeaders, name), listed(op.headers, name):
		case listed(guardedAlways, name), listed(guardedInChanges, name):
			return unsupported("%s does not support the header %q.", op.name, name)
		}
	}
	return nil
}
