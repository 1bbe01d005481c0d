#include "textflag.h"

// func vfork(flags uintptr) (pid int)
TEXT ·vfork(SB),NOSPLIT|NOFRAME,$0-16
	MOVQ	flags+0(FP), DI
	MOVQ	$0, SI
	MOVQ	$0, DX
	MOVQ	$0, R10
	MOVQ	$0, R8
	MOVQ	$56, AX	// clone
	POPQ	R12	// the child returns first, and then writes over it
	SYSCALL
	PUSHQ	R12
	MOVQ	AX, pid+8(FP)
	RET
