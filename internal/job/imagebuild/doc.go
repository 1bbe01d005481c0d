// Package imagebuild builds an image from a Dockerfile with buildah, and puts it into the user's store.
// docs/internals/containers.md has the design.
//
// A build has three processes, all with the user's rights. The user's command reads the Dockerfile, gets the base
// images, and computes a fingerprint of all inputs (builder.go). If the store has no image for that, the command starts
// a job on its own node (job.go). The job's child runs buildah in a user namespace (buildah.go).
//
// Invariants:
//   - buildah contacts no registry. Every base image comes from the user's store.
//   - A fingerprint is recorded only if the inputs were the same before and after the build.
//   - A user's builds on one machine run one at a time, because they share a layer cache.
//
// Failures: a failed or killed build changes no name in the store. The next build removes what it left in the cache.
package imagebuild
