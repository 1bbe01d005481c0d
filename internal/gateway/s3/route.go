package s3

import (
	"context"
	"net/http"
	"slices"
	"strings"
)

// target is what the path of a request names.
type target int

const (
	onService target = iota
	onBucket
	onObject
)

// operation is one action of the S3 API. Its lists are separated by spaces, and a final * matches any rest.
type operation struct {
	name     string
	method   string
	target   target
	selector string // the parameter that tells it from later operations with that method and target
	copies   bool   // x-amz-copy-source does so too
	writes   bool
	public   bool   // a public share serves it without a key
	params   string // the further ones that it understands, if it is a change
	headers  string // those that it understands, of the ones that guardedInChanges lists
	serve    func(*call, context.Context) error
}

const (
	writeConditions  = " if-match if-none-match"
	sourceConditions = " x-amz-copy-source-if-match x-amz-copy-source-if-none-match x-amz-copy-source-if-modified-since x-amz-copy-source-if-unmodified-since"

	// overrides lists the parameters that replace a header of a download.
	overrides = "response-cache-control response-content-disposition response-content-encoding response-content-language" +
		" response-content-type response-expires"
	// subresources lists the parameters by which a read of an object asks for something other than its content.
	subresources = "acl annotation* attributes legal-hold restore retention select tagging torrent uploadId uploads versions"
	// listParams lists the parameters that clients send to a listing even if they have no value.
	listParams = "prefix delimiter encoding-type marker continuation-token start-after fetch-owner key-marker upload-id-marker version-id-marker max-* bucket-region"

	// nullVersion is the ID of an object's only version.
	nullVersion = "null"
)

var operations = []operation{
	{name: "ListBuckets", method: "GET", target: onService, serve: (*call).listBuckets},

	{name: "GetBucketAcl", method: "GET", target: onBucket, selector: "acl", serve: (*call).getACL},
	{name: "GetBucketCors", method: "GET", target: onBucket, selector: "cors", serve: (*call).getCORS},
	{name: "GetBucketPolicyStatus", method: "GET", target: onBucket, selector: "policyStatus", serve: (*call).getPolicyStatus},
	{name: "GetBucketVersioning", method: "GET", target: onBucket, selector: "versioning", serve: fixed("VersioningConfiguration", struct{}{})},
	{name: "GetBucketLogging", method: "GET", target: onBucket, selector: "logging", serve: fixed("BucketLoggingStatus", struct{}{})},
	{name: "GetBucketNotificationConfiguration", method: "GET", target: onBucket, selector: "notification", serve: fixed("NotificationConfiguration", struct{}{})},
	{name: "GetBucketAccelerateConfiguration", method: "GET", target: onBucket, selector: "accelerate", serve: fixed("AccelerateConfiguration", struct{}{})},
	{name: "GetBucketRequestPayment", method: "GET", target: onBucket, selector: "requestPayment", serve: fixed("RequestPaymentConfiguration", struct{ Payer string }{"BucketOwner"})},
	{name: "GetBucketPolicy", method: "GET", target: onBucket, selector: "policy", serve: absent("NoSuchBucketPolicy")},
	{name: "GetBucketTagging", method: "GET", target: onBucket, selector: "tagging", serve: absent("NoSuchTagSet")},
	{name: "GetBucketLifecycleConfiguration", method: "GET", target: onBucket, selector: "lifecycle", serve: absent("NoSuchLifecycleConfiguration")},
	{name: "GetBucketEncryption", method: "GET", target: onBucket, selector: "encryption", serve: absent("ServerSideEncryptionConfigurationNotFoundError")},
	{name: "GetBucketReplication", method: "GET", target: onBucket, selector: "replication", serve: absent("ReplicationConfigurationNotFoundError")},
	{name: "GetBucketWebsite", method: "GET", target: onBucket, selector: "website", serve: absent("NoSuchWebsiteConfiguration")},
	{name: "GetBucketOwnershipControls", method: "GET", target: onBucket, selector: "ownershipControls", serve: absent("OwnershipControlsNotFoundError")},
	{name: "GetPublicAccessBlock", method: "GET", target: onBucket, selector: "publicAccessBlock", serve: absent("NoSuchPublicAccessBlockConfiguration")},
	{name: "GetObjectLockConfiguration", method: "GET", target: onBucket, selector: "object-lock", serve: absent("ObjectLockConfigurationNotFoundError")},
	{name: "GetBucketLocation", method: "GET", target: onBucket, selector: "location", public: true, serve: fixed("LocationConstraint", struct{}{})},
	{name: "PutBucketAcl", method: "PUT", target: onBucket, selector: "acl", writes: true, serve: (*call).putACL},
	{name: "PutBucketCors", method: "PUT", target: onBucket, selector: "cors", serve: setByAdministrator},
	{name: "PutBucketPolicy", method: "PUT", target: onBucket, selector: "policy", serve: setByAdministrator},

	{name: "HeadBucket", method: "HEAD", target: onBucket, public: true, serve: (*call).headBucket},
	{name: "CreateBucket", method: "PUT", target: onBucket, serve: (*call).createBucket},
	{name: "ListMultipartUploads", method: "GET", target: onBucket, selector: "uploads", serve: (*call).listUploads},
	{name: "ListObjectVersions", method: "GET", target: onBucket, selector: "versions", public: true, serve: (*call).listVersions},
	{name: "ListObjectsV2", method: "GET", target: onBucket, selector: "list-type", public: true, serve: (*call).listObjectsV2},
	{name: "ListObjects", method: "GET", target: onBucket, public: true, serve: (*call).listObjectsV1},
	{name: "DeleteObjects", method: "POST", target: onBucket, selector: "delete", writes: true, serve: (*call).deleteObjects},

	{name: "CreateMultipartUpload", method: "POST", target: onObject, selector: "uploads", writes: true, serve: (*call).createUpload},
	{name: "UploadPartCopy", method: "PUT", target: onObject, selector: "uploadId", copies: true, writes: true, params: "partNumber", headers: "x-amz-copy-source-range" + sourceConditions, serve: (*call).copyPart},
	{name: "UploadPart", method: "PUT", target: onObject, selector: "uploadId", writes: true, params: "partNumber", serve: (*call).putPart},
	{name: "ListParts", method: "GET", target: onObject, selector: "uploadId", serve: (*call).listParts},
	{name: "CompleteMultipartUpload", method: "POST", target: onObject, selector: "uploadId", writes: true, headers: writeConditions, serve: (*call).completeUpload},
	{name: "AbortMultipartUpload", method: "DELETE", target: onObject, selector: "uploadId", writes: true, serve: (*call).abortUpload},

	{name: "GetObjectAcl", method: "GET", target: onObject, selector: "acl", serve: (*call).getACL},
	{name: "GetObjectRetention", method: "GET", target: onObject, selector: "retention", serve: absent("NoSuchObjectLockConfiguration")},
	{name: "GetObjectLegalHold", method: "GET", target: onObject, selector: "legal-hold", serve: absent("NoSuchObjectLockConfiguration")},
	{name: "GetObjectAttributes", method: "GET", target: onObject, selector: "attributes", public: true, serve: (*call).getAttributes},
	{name: "GetObjectTagging", method: "GET", target: onObject, selector: "tagging", public: true, serve: fixed("Tagging", struct{ TagSet struct{} }{})},
	{name: "PutObjectAcl", method: "PUT", target: onObject, selector: "acl", writes: true, serve: (*call).putACL},
	{name: "PutObjectTagging", method: "PUT", target: onObject, selector: "tagging", writes: true, serve: (*call).putTags},
	{name: "DeleteObjectTagging", method: "DELETE", target: onObject, selector: "tagging", writes: true, serve: (*call).deleteTags},

	{name: "GetObject", method: "GET", target: onObject, public: true, serve: (*call).getObject},
	{name: "HeadObject", method: "HEAD", target: onObject, public: true, serve: (*call).getObject},
	{name: "CopyObject", method: "PUT", target: onObject, copies: true, writes: true, headers: sourceConditions + writeConditions, serve: (*call).copyObject},
	{name: "PutObject", method: "PUT", target: onObject, writes: true, headers: writeConditions, serve: (*call).putObject},
	{name: "DeleteObject", method: "DELETE", target: onObject, writes: true, serve: (*call).deleteObject},
}

// route finds the request's operation, and refuses the parameters that may ask for another.
func (c *call) route(bucket, key string) (*operation, error) {
	target := onObject
	if key == "" && bucket == "" {
		target = onService
	} else if key == "" {
		target = onBucket
	}
	i := slices.IndexFunc(operations, func(op operation) bool {
		return op.method == c.r.Method && op.target == target &&
			(op.selector == "" || c.query.Has(op.selector)) && (!op.copies || c.header["X-Amz-Copy-Source"] != nil)
	})
	if i < 0 {
		return nil, unsupported("The method %q is not supported for this resource.", c.r.Method)
	}
	op := &operations[i]
	for name := range c.query {
		if c.user.Anonymous && listed(overrides, name) { // a link must not be able to disguise a file
			return nil, refuse(http.StatusBadRequest, "InvalidRequest", "The parameter %q needs a signed request.", name)
		}
		if !c.accepts(op, name, c.query.Get(name)) {
			return nil, unsupported("The parameter %q is not supported.", name)
		}
	}
	return op, nil
}

// accepts reports whether an operation understands a parameter or can ignore it, like one that only defeats a cache.
func (c *call) accepts(op *operation, name, value string) bool {
	switch {
	case name == "versionId":
		return isCurrent(value)
	case listed(op.selector+" x-* "+op.params, name): // S3 leaves x-* to clients
		return true
	case !c.reads():
		return false
	case op.target == onObject:
		return !listed(subresources, name)
	}
	return value != "" || listed(listParams, name) // a name without a value selects a setting
}

func isCurrent(version string) bool { return version == "" || version == nullVersion }

func listed(list, name string) bool {
	for item := range strings.FieldsSeq(list) {
		if prefix, wild := strings.CutSuffix(item, "*"); name == item || wild && strings.HasPrefix(name, prefix) {
			return true
		}
	}
	return false
}
