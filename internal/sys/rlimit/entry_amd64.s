#include "textflag.h"

#define SYS_write 1
#define SYS_fcntl 72
#define SYS_getrlimit 97
#define SYS_exit_group 231
#define RLIMIT_AS 9
#define F_GETFD 1

// The Go runtime reserves some 730 MiB of addresses before anything of ours runs, and dies with a trace of
// its own if it may not. At some starts it takes 64 more: its heap begins at a random place.
#define LEAST (832*1024*1024)

DATA sentence<>+0(SB)/64, $"unum: the limit of address space is too small for Unum itself, w"
DATA sentence<>+64(SB)/48, $"hich needs 832 MiB (ulimit -v 851968) at least.\n"
GLOBL sentence<>(SB), RODATA, $112

// unum_entry is where the program begins, if it is linked with -E unum_entry.
TEXT unum_entry(SB),NOSPLIT|NOFRAME,$0
	MOVQ	$SYS_getrlimit, AX
	MOVQ	$RLIMIT_AS, DI
	LEAQ	-16(SP), SI
	SYSCALL
	TESTQ	AX, AX
	JNE	begin
	CMPQ	(SI), $LEAST
	JCC	begin
	MOVQ	$SYS_write, AX
	MOVQ	$2, DI
	LEAQ	sentence<>(SB), SI
	MOVQ	$112, DX
	SYSCALL
	MOVQ	$SYS_exit_group, AX
	MOVQ	$125, DI
	SYSCALL
begin:
	MOVQ	$2, DI
	MOVQ	$F_GETFD, SI
	LEAQ	·closed(SB), DX
look:
	MOVQ	$SYS_fcntl, AX
	SYSCALL
	TESTQ	AX, AX
	SETLT	(DX)(DI*1)
	DECQ	DI
	JGE	look
	JMP	_rt0_amd64_linux(SB)
