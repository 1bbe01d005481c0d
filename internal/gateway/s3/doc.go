// Package s3 serves shares as buckets of the S3 API, with path-style and host-style addresses.
//
// # Terms
//
//   - An object is a regular file, and its key is its path in the share. A key that ends in a slash
//     names a directory. Symbolic links and special files are not objects.
//   - A record is the extended attribute in which a file keeps its ETag, checksum and headers.
//   - An implied directory was created only to hold a key. It is removed with its last entry, unless
//     its mode or owner has changed.
//   - The staging directory, in the root of a share, holds the parts of multipart uploads.
//
// # Invariants
//
//   - The package keeps no state between requests, so any node can serve any request.
//   - It reaches objects only as the user of the request's key or as share.Anybody, and the staging directory only as root.
//   - A request changes nothing until its signature, length and checksums are verified, and succeeds
//     only when its change is durable.
//   - An ETag has the form of an MD5 sum only if it is the MD5 sum of the content.
//   - A parameter or header is ignored only if that breaks no promise; see route.go and headers.go.
//
// # Failure
//
// A failed write leaves the old object. A download whose file changes meanwhile is broken off.
package s3
