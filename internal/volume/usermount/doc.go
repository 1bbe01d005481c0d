// Package usermount keeps the shared file system of a client node mounted for one logged-in user.
//
// The first local account that logs in becomes the owner. It stays so, also across reboots and when its login is
// revoked, until it logs out. Another account that is logged in then takes over. Each owner gets a new Stack, so no
// session or memory cache passes from one user to the next.
//
// The mount outlives the daemon, as on a server node, and only a daemon with the same owner takes it over.
//
// Mounting needs no network. A failure to mount does not stop the node, which serves logins without files.
//
// Lock order: Service.mu is held while a Stack starts or stops. No method that only reads takes it.
package usermount
