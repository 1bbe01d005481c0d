package console

import (
	"embed"
	"io/fs"
	"net/http"
	"path"
	"strings"
	"time"

	"github.com/unum-os/unum/internal/base/errs"
)

//go:embed assets
var assets embed.FS

const (
	// queryLimit bounds a request that only reads. Without a majority it would wait indefinitely.
	queryLimit = 15 * time.Second
	// changeLimit bounds a change that needs only a few round trips.
	changeLimit = 2 * time.Minute
)

// untilDone is the limit of a request that lasts as long as its data or its job, within the life of the session.
const untilDone = sessionLife

func (s *Server) newRoutes() *http.ServeMux {
	mux := http.NewServeMux()
	mux.HandleFunc("GET /", serveAsset)
	mux.HandleFunc("GET /download/{ticket}", s.serveDownload)
	mux.HandleFunc("POST /api/login", func(w http.ResponseWriter, r *http.Request) {
		if token, err := s.redeem(bearer(r)); err != nil {
			writeError(w, statusOf(err), err)
		} else {
			writeJSON(w, http.StatusOK, map[string]string{"token": token})
		}
	})
	mux.HandleFunc("GET /api/sign-on", func(w http.ResponseWriter, _ *http.Request) { writeJSON(w, http.StatusOK, s.signOnEnabled()) })
	mux.HandleFunc("POST /api/sign-on/{step}", s.serveSignOn)
	mux.HandleFunc("POST /api/logout", func(w http.ResponseWriter, r *http.Request) {
		s.logout(bearer(r))
		writeJSON(w, http.StatusOK, struct{}{})
	})
	mux.HandleFunc("GET /api/services/{name}/terminal", s.onWebSocket(serveTerminal))
	mux.HandleFunc("GET /api/vms/{name}/screen", s.onWebSocket(serveScreen))
	for _, route := range []struct {
		pattern string
		limit   time.Duration
		handle  handler
	}{
		{"GET /api/session", queryLimit, getSession},
		{"GET /api/health", queryLimit, getHealth},
		{"GET /api/history", queryLimit, getHistory},
		{"GET /api/events", queryLimit, listEvents},
		{"GET /api/notices", queryLimit, listNotices},
		{"POST /api/notices/read", changeLimit, markNotices},
		{"GET /api/nodes", queryLimit, getNodes},
		{"POST /api/nodes/{node}/drain", untilDone, drainNode},
		{"POST /api/nodes/{node}/undrain", changeLimit, undrainNode},

		{"GET /api/jobs", queryLimit, listJobs},
		{"GET /api/jobs/{job}", queryLimit, getJob},
		{"GET /api/jobs/{job}/why", queryLimit, getWhy},
		{"GET /api/jobs/{job}/explanation", queryLimit, getExplanation},
		{"GET /api/jobs/{job}/output", untilDone, followOutput},
		{"POST /api/jobs/{job}/kill", changeLimit, killJob},
		{"POST /api/jobs/{job}/hold", changeLimit, holdJob},
		{"POST /api/jobs/{job}/release", changeLimit, releaseJob},
		{"POST /api/jobs/{job}/migrate", untilDone, migrateJob},
		{"GET /api/usage", queryLimit, getUsage},

		{"GET /api/apps", queryLimit, listApps},
		{"GET /api/apps/{name}", queryLimit, getApp},
		{"POST /api/apps/{name}/stop", untilDone, changeApp(stopApp)},
		{"POST /api/apps/{name}/start", untilDone, changeApp(startApp)},
		{"POST /api/apps/{name}/restart", untilDone, changeApp(restartApp)},
		{"POST /api/apps/{name}/remove", untilDone, changeApp(removeApp)},
		{"GET /api/apps/{name}/files", queryLimit, onApp(getAppFiles)},
		{"POST /api/apps/{name}/files", changeLimit, onApp(saveAppFiles)},
		{"POST /api/apps/{name}/check", untilDone, onApp(checkAppFiles)},
		{"POST /api/apps/{name}/apply", untilDone, applyApp},
		{"GET /api/logs", untilDone, followLogs},
		{"GET /api/services", queryLimit, listServices},
		{"GET /api/services/{name}", queryLimit, listServices},
		{"POST /api/services/{name}/scale", changeLimit, scaleService},
		{"POST /api/services/{name}/restart", untilDone, restartService},
		{"POST /api/services/{name}/rollback", changeLimit, rollBackService},
		{"POST /api/services/{name}/remove", changeLimit, removeService},
		{"GET /api/vms", queryLimit, listVMs},
		{"POST /api/vms", untilDone, createVM},
		{"POST /api/vms/{name}/start", changeLimit, startVM},
		{"POST /api/vms/{name}/stop", untilDone, stopVM},
		{"POST /api/vms/{name}/remove", untilDone, removeVM},
		{"GET /api/schedules", queryLimit, listSchedules},
		{"POST /api/schedules/{uid}/{name}/run", changeLimit, runSchedule},
		{"POST /api/schedules/{uid}/{name}/remove", changeLimit, removeSchedule},

		{"GET /api/capacity", queryLimit, getCapacity},
		{"GET /api/backups", queryLimit, listBackups},
		{"GET /api/shares", queryLimit, listShares},
		{"GET /api/snapshots", queryLimit, listSnapshots},
		{"POST /api/snapshots/create", changeLimit, createSnapshot},
		{"POST /api/snapshots/delete", changeLimit, deleteSnapshot},

		{"GET /api/files", queryLimit, onFiles("list", listFiles)},
		{"GET /api/files/exists", queryLimit, onFiles("upload to", fileExists)},
		{"GET /api/files/versions", queryLimit, onFiles("find the versions of", listVersions)},
		{"PUT /api/files", untilDone, onFiles("upload to", uploadFile)},
		{"POST /api/files/open", queryLimit, onFiles("open", openFile)},
		{"POST /api/files/mkdir", changeLimit, onFiles("create a folder in", makeDir)},
		{"POST /api/files/disk", changeLimit, onFiles("create the disk", createDisk)},
		{"POST /api/files/remove", changeLimit, onFiles("delete", removeFile)},
		{"POST /api/files/restore", untilDone, onFiles("restore", restoreFile)},
	} {
		mux.HandleFunc(route.pattern, func(w http.ResponseWriter, r *http.Request) {
			s.serveSession(w, r, s.find(bearer(r)), route.limit, route.handle)
		})
	}
	return mux
}

func bearer(r *http.Request) string {
	return strings.TrimPrefix(r.Header.Get("Authorization"), "Bearer ")
}

// assetTypes does not depend on the machine's table of types, as package mime does.
var assetTypes = map[string]string{
	".html": "text/html; charset=utf-8", ".css": "text/css; charset=utf-8", ".js": "text/javascript; charset=utf-8", ".svg": "image/svg+xml",
	".txt": "text/plain; charset=utf-8",
}

func serveAsset(w http.ResponseWriter, r *http.Request) {
	name := r.URL.Path
	if name == "/" {
		name = "/index.html"
	}
	b, err := fs.ReadFile(assets, "assets"+name)
	if err != nil {
		writeError(w, http.StatusNotFound, errs.E(errs.NotFound, "", "", "the console has no such page"))
		return
	}
	if policy, ok := pagePolicies[name]; ok {
		w.Header().Set("Content-Security-Policy", policy)
	}
	w.Header().Set("Content-Type", assetTypes[path.Ext(name)])
	w.Write(b)
}
