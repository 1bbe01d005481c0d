package jobapi

const (
	// WasmName is the Argv[0] of a WebAssembly job. The module's path and its arguments follow.
	WasmName = "unum-wasm"
	// WasmArg is the hidden first argument that makes the core run a module.
	WasmArg = "__wasm"
	// WasmSuffix ends the name of every module.
	WasmSuffix = ".wasm"
	// WasmDriver is the name of the driver of such jobs.
	WasmDriver = "wasm"
)

// IsWasm reports whether the program is a WebAssembly module.
func (p *Program) IsWasm() bool { return len(p.Argv) > 1 && string(p.Argv[0]) == WasmName }
