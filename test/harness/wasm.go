package harness

// WasmModule assembles a WASI command from the code of _start. Functions 0 to 3 are fd_read, fd_write, proc_exit and
// path_open. Its memory has an I/O vector of 32 bytes at address 0, and the path "in" at 8.
func WasmModule(code string) []byte {
	sized := func(s string) string { return string([]byte{byte(len(s)) | 0x80, byte(len(s) >> 7)}) + s }
	imported := func(name, signature string) string {
		return sized("wasi_snapshot_preview1") + sized(name) + "\x00" + signature
	}
	return []byte("\x00asm\x01\x00\x00\x00" +
		"\x01" + sized("\x04"+"\x60\x04\x7f\x7f\x7f\x7f\x01\x7f"+"\x60\x01\x7f\x00"+"\x60\x09\x7f\x7f\x7f\x7f\x7f\x7e\x7e\x7f\x7f\x01\x7f"+"\x60\x00\x00") + // signatures
		"\x02" + sized("\x04"+imported("fd_read", "\x00")+imported("fd_write", "\x00")+imported("proc_exit", "\x01")+imported("path_open", "\x02")) +
		"\x03" + sized("\x01\x03") + "\x05" + sized("\x01\x00\x01") + // one function, one page of memory
		"\x07" + sized("\x02"+sized("_start")+"\x00\x04"+sized("memory")+"\x02\x00") +
		"\x0a" + sized("\x01"+sized("\x00"+code+"\x0b")) +
		"\x0b" + sized("\x01\x00\x41\x00\x0b"+sized("\x20\x00\x00\x00\x20\x00\x00\x00in")))
}

// WasmPrograms has the code of the test modules.
var WasmPrograms = func() map[string]string {
	transfer := func(function, fd string) string {
		return "\x41" + fd + "\x41\x00\x41\x01\x41\x04\x10" + function + "\x1a"
	}
	const open, exit = "\x41\x03\x41\x01\x41\x08\x41\x02\x41\x00\x42\x02\x42\x00\x41\x00\x41\x10\x10\x03", "\x10\x02"
	write := transfer("\x01", "\x01")
	show := open + transfer("\x00", "\x04") + write // leaves the errno of path_open
	return map[string]string{
		"cat":    transfer("\x00", "\x00") + write,
		"show":   show + exit,
		"secret": "\x41\x04" + open[2:] + transfer("\x00", "\x05") + write + exit, // show, in the second directory
		"spin":   show + "\x1a\x03\x40\x0c\x00\x0b",
		"yes":    "\x03\x40" + write + "\x0c\x00\x0b",
		"trap":   "\x00",
		"256":    "\x41\x80\x02" + exit,
		"hog":    "\x41\x80\x20\x40\x00\x1a" + "\x41\x00\x41\x01\x41\x80\x80\x80\x80\x01\xfc\x0b\x00", // grows by 256 MiB and fills that
	}
}()
