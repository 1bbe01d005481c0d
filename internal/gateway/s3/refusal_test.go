package s3

import (
	"fmt"
	"strings"
	"testing"

	"github.com/unum-os/unum/internal/gateway/s3/sigv4"
)

func TestAuthenticationAndShares(t *testing.T) {
	f := setUp(t)
	f.put("k", "x")
	f.as("revoked").want("InvalidAccessKeyId", "GET /b/k", "")
	f.want("RequestTimeTooSkewed", "GET /b/k", "", "X-Amz-Date: 20010101T000000Z")
	for outcome, authorization := range map[string]string{
		"AccessDenied":          "",
		"SignatureDoesNotMatch": strings.Replace(f.request("GET /b/k", "").Header.Get("Authorization"), "ann", "root", 1),
	} {
		r := f.request("GET /b/k", "")
		if r.Header.Set("Authorization", authorization); f.send(r).outcome != outcome {
			t.Errorf("want %s for %q", outcome, authorization)
		}
	}
	var all struct {
		Names []string `xml:"Buckets>Bucket>Name"`
	}
	if f.decode(f.want("200", "GET /", ""), &all); fmt.Sprint(all.Names) != "[b ro]" {
		t.Errorf("buckets %v", all.Names)
	}
	for line, outcome := range map[string]string{
		"GET /far/k": "AccessDenied", "GET /nfs/k": "NoSuchBucket", "GET /ro/k": "200", "PUT /ro/k": "AccessDenied", "DELETE /ro/k": "AccessDenied",
		"POST /ro/k?uploads": "AccessDenied", "HEAD /b": "200", "HEAD /none": "404", "PUT /b": "200", "PUT /none": "AccessDenied",
		"GET /b?location": "200", "GET /b?versioning": "200", "GET /b/k?tagging": "200", "GET /b/none?tagging": "NoSuchKey",
	} {
		f.want(outcome, line, "")
	}
	f.want("200", "PUT /b/", "<CreateBucketConfiguration><LocationConstraint>eu</LocationConstraint></CreateBucketConfiguration>")
	f.want("AccessDenied", "PUT /b/copy", "", "X-Amz-Copy-Source: far/k")
	f.want("NoSuchBucket", "PUT /b/copy", "", "X-Amz-Copy-Source: nfs/k")
}

func TestPermissions(t *testing.T) {
	f := setUp(t)
	bob := f.as("bob")
	f.put("d/k", "public")
	f.put("private", "secret")
	f.chmod("private", 0o600)
	bob.holds("d/k", "public")
	for _, line := range []string{"PUT /b/d/k", "PUT /b/d/new", "PUT /b/d/e/new", "PUT /b/d/", "PUT /b/d/e/", "POST /b/d/new?uploads", "DELETE /b/d/k", "GET /b/private", "PUT /b/private"} {
		bob.want("AccessDenied", line, "")
	}
	bob.want("AccessDenied", "PUT /b/mine", "", "X-Amz-Copy-Source: b/private")
	bob.want("AccessDenied", "PUT /b/d/k", "", "X-Amz-Copy-Source: b/d/k", "X-Amz-Metadata-Directive: REPLACE")
	if f.put("private", "still secret"); f.stat("private").Mode&0o777 != 0o600 {
		t.Error("replacing a private file has published it")
	}
	if listed := bob.list("prefix=private").Contents[0].ETag; listed == md5ETag("still secret") {
		t.Error("the listing shows the MD5 sum of an unreadable file")
	}
	f.chmod("d", 0o700)
	bob.want("AccessDenied", "GET /b/d/k", "")
	bob.want("AccessDenied", "GET /b", "")
	bob.want("200", "GET /b?delimiter=/", "")

	f.mkdir("sticky", 0o777)
	f.chmod("sticky", 0o1777)
	f.put("sticky/k", "ann's")
	f.chmod("sticky/k", 0o666)
	bob.want("AccessDenied", "PUT /b/sticky/k", "bob's")
	bob.want("AccessDenied", "DELETE /b/sticky/k", "")

	f.mkdir("team", 0o777)
	f.chmod("team", 0o2777)
	if f.put("team/d/k", "x"); f.stat("team/d/k").Mode&0o777 != 0o664 || f.stat("team/d/k").Gid != 0 {
		t.Errorf("in a group's directory: %+v", f.stat("team/d/k"))
	}
}

func TestKeysThatFilesCannotHave(t *testing.T) {
	f := setUp(t)
	f.put("d/file", "x")
	_, err := f.files.Symlink(t.Context(), f.stat(".").ID, "link", "d")
	f.check(err)
	for key, outcome := range map[string]string{
		"../x": "InvalidArgument", "d/../x": "InvalidArgument", "./x": "InvalidArgument", "d//x": "InvalidArgument", "/x": "InvalidArgument",
		"a\x00b": "InvalidArgument", "a\x01b": "InvalidArgument", "\xff": "InvalidArgument", "new/": "InvalidArgument", stagingName + "/x": "InvalidArgument",
		strings.Repeat("x", 256): "KeyTooLongError", strings.Repeat("x/", 512) + "x": "KeyTooLongError",
		"d": "KeyConflict", "d/file/x": "KeyConflict", "d/file/x/y": "KeyConflict", "link": "KeyConflict", "link/x": "KeyConflict",
	} {
		f.want(outcome, "PUT /b/"+sigv4.EscapePath(key), "content")
	}
	f.want("404", "HEAD /b/"+strings.Repeat("x", 256), "")
	f.want("KeyConflict", "PUT /b/d/file/", "")
	for _, key := range []string{"d", "d/", "d/file/", "d/file/x", "link", "link/file"} {
		f.want("NoSuchKey", "GET /b/"+key, "")
		f.want("204", "DELETE /b/"+key, "")
	}
	f.want("InvalidArgument", "GET /b/d/%2E%2E/d/file", "")
	f.treeIs("d", "d/file", "link")
}

func TestUnsupportedRequests(t *testing.T) {
	f := setUp(t)
	f.put("k", "old")
	for _, line := range []string{
		"PUT /b/k?acl", "PUT /b/k?tagging", "PUT /b/k?retention", "PUT /b/k?partNumber=1", "DELETE /b/k?acl", "DELETE /b/k?versionId=1",
		"GET /b/k?versionId=1", "GET /b/k?torrent", "POST /b/k?restore", "PATCH /b/k", "PUT /b/k?x-amz-acl=public-read",
		"PUT /b?versioning", "PUT /b?policy", "PUT /b?lifecycle", "GET /b?inventory", "PUT /b?cors", "DELETE /b", "POST /b",
	} {
		f.want("NotImplemented", line, "")
	}
	for _, header := range []string{
		"X-Amz-Server-Side-Encryption: AES256", "X-Amz-Server-Side-Encryption-Customer-Key: k", "X-Amz-Object-Lock-Mode: COMPLIANCE",
		"X-Amz-Acl: public-read", "X-Amz-Grant-Read: id=1", "X-Amz-Tagging: a=b", "X-Amz-Storage-Class: GLACIER", "X-Amz-Write-Offset-Bytes: 3",
		"X-Amz-Object-Lock-Legal-Hold: ON", "X-Amz-Expected-Bucket-Owner: 1", "X-Amz-Rename-Source: b/x", "X-Amz-If-Match-Size: 1",
		"X-Amz-Checksum-Xxhash64: AAAA", "Content-Range: bytes 0-2/9", "If-Unmodified-Since: Mon, 01 Jan 2001 00:00:00 GMT",
	} {
		f.want("NotImplemented", "PUT /b/k", "new", header)
		f.want("NotImplemented", "POST /b/k?uploads", "", header)
	}
	f.want("NotImplemented", "DELETE /b/k", "", `If-Match: "other"`)
	f.want("NotImplemented", "PUT /b", "", "X-Amz-Bucket-Object-Lock-Enabled: true")
	f.want("NotImplemented", "PUT /b/k", "", "X-Amz-Copy-Source: b/k?versionId=1")
	f.holds("k", "old")
	f.treeIs("k")
}

func TestOversizedRequests(t *testing.T) {
	f := setUp(t)
	huge := []string{"X-Amz-Content-Sha256: STREAMING-UNSIGNED-PAYLOAD-TRAILER", fmt.Sprint("X-Amz-Decoded-Content-Length: ", int64(maxObject+1))}
	f.want("EntityTooLarge", "PUT /b/k", "", huge...)
	f.want("MaxMessageLengthExceeded", "POST /b?delete", "", huge...)
	f.want("MalformedXML", "POST /b?delete", "<Delete>"+strings.Repeat("<a/>", maxXMLTags)+"<Object><Key>k</Key></Object></Delete>")
	f.want("MalformedXML", "POST /b?delete", "<Delete>"+strings.Repeat("<Object><Key>k</Key></Object>", maxDeletes+1)+"</Delete>")
	f.want("MalformedXML", "POST /b?delete", "<Delete><Object><Key>k</Key></Object>")
	r := f.request("PUT /b/k", "x")
	if r.ContentLength = -1; f.send(r).outcome != "MissingContentLength" {
		t.Error("accepted content of unknown length")
	}
	f.treeIs()
}
