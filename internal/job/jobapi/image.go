package jobapi

// Image asks for an image from a registry.
type Image struct {
	Ref        string
	Entrypoint *string // replaces the image's Entrypoint and Cmd; "": none
	Workdir    string  // replaces its WorkingDir
}
