#include "textflag.h"

#define SYS_write 1
#define SYS_fcntl 72
#define SYS_getrlimit 97
#define SYS_exit_group 231
#define RLIMIT_AS 9
#define F_GETFD 1

// The Go runtime reserves about 675 MiB beside the program's segments, and crashes if it cannot. Some starts
// need 64 MiB more, because the heap begins at a random address. TestSmallAddressSpace fails when the program outgrows this.
#define LEAST (896*1024*1024)

DATA sentence<>+0(SB)/64, $"unum: the limit of address space is too small for Unum itself, w"
DATA sentence<>+64(SB)/48, $"hich needs 896 MiB (ulimit -v 917504) at least.\n"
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
