/* Python's configuration for arm64 macOS and x86-64 musl: only the macros that Python.h and Cython's code read.
 * With it, the headers of this machine's Python serve for those systems. */
#ifndef Py_PYCONFIG_H
#define Py_PYCONFIG_H

/* Here and not in CFLAGS, which the flags of setup.py override. */
#pragma clang diagnostic error "-Wimplicit-function-declaration"
#pragma clang diagnostic error "-Wunguarded-availability-new"

#define _GNU_SOURCE 1
#define _REENTRANT 1
#ifdef __APPLE__
#define _DARWIN_C_SOURCE 1
#define SIZEOF_LONG_DOUBLE 8
#define SIZEOF_PTHREAD_KEY_T 8
#else
#define SIZEOF_LONG_DOUBLE 16
#define SIZEOF_PTHREAD_KEY_T 4
#endif

#define ALIGNOF_LONG 8
#define ALIGNOF_SIZE_T 8
#define SIZEOF_INT 4
#define SIZEOF_LONG 8
#define SIZEOF_LONG_LONG 8
#define SIZEOF_PID_T 4
#define SIZEOF_PTHREAD_T 8
#define SIZEOF_SIZE_T 8
#define SIZEOF_TIME_T 8
#define SIZEOF_UINTPTR_T 8
#define SIZEOF_VOID_P 8
#define SIZEOF_WCHAR_T 4
#define DOUBLE_IS_LITTLE_ENDIAN_IEEE754 1

#define HAVE_BUILTIN_ATOMIC 1
#define HAVE_CLOCK_GETTIME 1
#define HAVE_FORK 1
#define HAVE_PTHREAD_H 1
#define HAVE_SSIZE_T 1
#define HAVE_STD_ATOMIC 1
#define HAVE_SYS_SELECT_H 1
#define HAVE_SYS_STAT_H 1
#define HAVE_SYS_TIME_H 1
#define HAVE_SYS_TYPES_H 1
#define HAVE_UNISTD_H 1
#define HAVE_WCHAR_H 1
#define WITH_DOC_STRINGS 1
#define WITH_PYMALLOC 1

#endif
