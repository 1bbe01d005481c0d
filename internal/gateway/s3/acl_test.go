package s3

import (
	"testing"

	"github.com/unum-os/unum/internal/gateway/share"
)

func (f fixture) isPublic(key string, want bool) {
	f.Helper()
	f.as("").via(1).want(map[bool]string{true: "200", false: "AccessDenied"}[want], "GET /b/"+key, "")
}

func TestACLOfAWrite(t *testing.T) {
	f := setUp(t)
	f.put("source", "x", "X-Amz-Acl: private") // it has no effect yet
	f.set("b", func(s *share.Share) { s.Public = true })
	f.isPublic("source", true)
	f.put("self", "x")
	for key, write := range map[string]func(acl string){
		"put":       func(acl string) { f.put("put", "x", "X-Amz-Acl: "+acl) },
		"presigned": func(acl string) { f.want("200", "PUT /b/presigned?x-amz-acl="+acl, "x") },
		"copy":      func(acl string) { f.put("copy", "", "X-Amz-Copy-Source: b/source", "X-Amz-Acl: "+acl) },
		"self": func(acl string) {
			f.put("self", "", "X-Amz-Copy-Source: b/self", "X-Amz-Metadata-Directive: REPLACE", "X-Amz-Acl: "+acl)
		},
		"parts": func(acl string) {
			var upload struct{ UploadId string }
			f.decode(f.want("200", "POST /b/parts?uploads", "", "X-Amz-Acl: "+acl), &upload)
			f.want("200", "PUT /b/parts?partNumber=1&uploadId="+upload.UploadId, "x")
			f.want("200", "POST /b/parts?uploadId="+upload.UploadId, "<C><Part><PartNumber>1</PartNumber><ETag>"+md5ETag("x")+"</ETag></Part></C>")
		},
	} {
		for _, acl := range []string{"private", "public-read", "bucket-owner-full-control"} {
			for _, sent := range []string{acl, ""} { // a write without an ACL keeps the last one
				write(sent)
				f.isPublic(key, acl == "public-read")
				f.holds(key, "x")
			}
		}
	}
}

// s3cmd sends no ACL for --acl-private.
func TestWritesOfS3cmdArePrivate(t *testing.T) {
	f := setUp(t)
	f.set("b", func(s *share.Share) { s.Public = true })
	f.put("source", "x")
	f.isPublic("source", true)
	for _, mark := range []string{"User-Agent: ", "X-Amz-Meta-S3cmd-Attrs: mode:33188"} {
		f.put("put", "x", mark, "X-Amz-Acl: public-read")
		f.isPublic("put", true)
		f.put("put", "x", mark)
		f.put("copy", "", mark, "X-Amz-Copy-Source: b/source")
		var upload struct{ UploadId string }
		f.decode(f.want("200", "POST /b/parts?uploads", "", mark), &upload)
		f.want("200", "PUT /b/parts?partNumber=1&uploadId="+upload.UploadId, "x")
		f.want("200", "POST /b/parts?uploadId="+upload.UploadId, "<C><Part><PartNumber>1</PartNumber><ETag>"+md5ETag("x")+"</ETag></Part></C>")
		for _, key := range []string{"put", "copy", "parts"} {
			f.isPublic(key, false)
			f.want("204", "DELETE /b/"+key, "")
		}
	}
}

func TestChangingAnACL(t *testing.T) {
	f := setUp(t)
	f.set("b", func(s *share.Share) { s.Public = true })
	f.put("d/k", "x")
	public := f.want("200", "GET /b/d/k?acl", "").body
	f.as("bob").want("AccessDenied", "PUT /b/d/k?acl", "", "X-Amz-Acl: private")
	f.want("200", "PUT /b/d/k?acl", "", "X-Amz-Acl: private")
	f.isPublic("d/k", false)
	for _, acl := range []string{public, f.want("200", "GET /b/d/k?acl", "").body} {
		f.want("200", "PUT /b/d/k?acl", acl)
		f.isPublic("d/k", acl == public)
	}
	if etag := f.holds("d/k", "x").Get("ETag"); etag != md5ETag("x") {
		t.Errorf("the ETag became %s", etag)
	}

	f.want("NotImplemented", "PUT /b?acl", "", "X-Amz-Acl: private")
	f.chmod("d", 0o700)
	f.want("NotImplemented", "PUT /b/d/k?acl", public)
	f.chmod("d", 0o755)
	f.set("b", func(s *share.Share) { s.Public = false })
	f.want("NotImplemented", "PUT /b/d/k?acl", public)
	if mode := f.stat("d/k").Mode & 0o777; mode != 0o640 {
		t.Errorf("mode %o", mode)
	}
}
