# cython: language_level=3
"""Portability layer of compiled code. All of it is macros and inline functions, so there is no module.

``CFLAGS=-DZC_PORTABLE`` selects on Linux the branches of a system that has only POSIX, so that they can be tested.
"""
from libc.stdint cimport int64_t
from posix.types cimport clockid_t

cdef extern from * nogil:
    """
    #include <errno.h>
    #include <fcntl.h>
    #include <pthread.h>
    #include <sys/mman.h>
    #include <sys/socket.h>
    #include <time.h>

    #if defined(__linux__) && !defined(ZC_PORTABLE)
    #define ZC_LINUX 1
    #else
    #define ZC_LINUX 0
    #endif

    /* Clocks: see clocks.py */
    #if ZC_LINUX
    #define ZC_MONOTONIC_CLOCK CLOCK_MONOTONIC
    #define ZC_COARSE_CLOCK CLOCK_MONOTONIC_COARSE
    #define ZC_LEASE_CLOCK CLOCK_BOOTTIME
    #elif defined(__APPLE__)
    #define ZC_MONOTONIC_CLOCK CLOCK_UPTIME_RAW
    #define ZC_COARSE_CLOCK CLOCK_UPTIME_RAW
    #define ZC_LEASE_CLOCK CLOCK_MONOTONIC_RAW
    #else
    #define ZC_MONOTONIC_CLOCK CLOCK_MONOTONIC
    #define ZC_COARSE_CLOCK CLOCK_MONOTONIC
    #if defined(CLOCK_BOOTTIME) && !defined(ZC_PORTABLE)
    #define ZC_LEASE_CLOCK CLOCK_BOOTTIME
    #else
    #define ZC_LEASE_CLOCK CLOCK_MONOTONIC
    #endif
    #endif

    /* Threads */
    #if ZC_LINUX && __GNUC__ >= 11 && (__x86_64__ || __aarch64__)
    #define zc_current_thread() __builtin_thread_pointer()      /* one instruction; each message asks twice */
    #else
    #define zc_current_thread() ((void *)pthread_self())
    #endif

    #define ZC_STACK_BYTES_MIN (2 * 1024 * 1024)    /* the default is 128 KiB with musl, and 512 KiB on macOS */
    static inline int zc_create_thread(pthread_t *thread, void *(*run)(void *), void *argument) {
        pthread_attr_t attributes;
        size_t stack_bytes = 0;
        int problem = pthread_attr_init(&attributes);
        if (problem)
            return problem;
        pthread_attr_getstacksize(&attributes, &stack_bytes);
        if (stack_bytes < ZC_STACK_BYTES_MIN)
            problem = pthread_attr_setstacksize(&attributes, ZC_STACK_BYTES_MIN);
        if (!problem)
            problem = pthread_create(thread, &attributes, run, argument);
        pthread_attr_destroy(&attributes);
        return problem;
    }

    /* Sockets. Python ignores SIGPIPE, but many scripts restore its default, which ends the process. */
    #if defined(MSG_NOSIGNAL) && !defined(ZC_PORTABLE)
    #define ZC_SEND_FLAGS MSG_NOSIGNAL
    #else
    #define ZC_SEND_FLAGS 0
    #endif
    static inline void zc_forbid_sigpipe(int fd) {
    #ifdef SO_NOSIGPIPE                         /* for an old macOS. It fails if the peer has closed already */
        int yes = 1;
        setsockopt(fd, SOL_SOCKET, SO_NOSIGPIPE, &yes, sizeof(yes));
    #endif
    }

    /* Memory */
    #if ZC_LINUX && defined(__GLIBC__)
    #include <malloc.h>
    #define zc_trim_heap() ((void)malloc_trim(0))
    #else
    #define zc_trim_heap() ((void)0)
    #endif

    #if ZC_LINUX && defined(F_OFD_SETLK)
    #define ZC_MADV_DONTDUMP MADV_DONTDUMP
    #define ZC_MADV_DONTFORK MADV_DONTFORK
    #define ZC_MADV_DOFORK MADV_DOFORK
    #define ZC_MADV_REMOVE MADV_REMOVE
    #define ZC_MADV_POPULATE_WRITE 23               /* since Linux 5.14; older headers lack the name */
    #define zc_fallocate posix_fallocate
    #define zc_move_pages(at, length, to) (mremap(at, length, length, MREMAP_MAYMOVE | MREMAP_FIXED, to) != MAP_FAILED)
    static inline int zc_lock_range(int fd, int is_test, short type, int64_t start, int64_t length) {
        struct flock lock = {.l_type = type, .l_whence = SEEK_SET, .l_start = start, .l_len = length};
        return fcntl(fd, is_test ? F_OFD_GETLK : F_OFD_SETLK, &lock) < 0 ? -1 : lock.l_type;
    }
    #else                                           /* each call fails, and no memory is shared */
    #define ZC_MADV_DONTDUMP -1
    #define ZC_MADV_DONTFORK -1
    #define ZC_MADV_DOFORK -1
    #define ZC_MADV_REMOVE -1
    #define ZC_MADV_POPULATE_WRITE -1
    #define zc_fallocate(fd, start, length) ENOSYS
    #define zc_move_pages(at, length, to) 0
    #define zc_lock_range(fd, is_test, type, start, length) (errno = ENOSYS, -1)
    #endif
    """
    clockid_t MONOTONIC_CLOCK "ZC_MONOTONIC_CLOCK"      # that of ``time.monotonic``
    clockid_t COARSE_CLOCK "ZC_COARSE_CLOCK"            # the same as of the kernel's last tick, if that is cheaper
    clockid_t LEASE_CLOCK "ZC_LEASE_CLOCK"              # keeps counting while the host sleeps

    ctypedef struct pthread_t:
        pass
    void* current_thread "zc_current_thread"() noexcept
    # As pthread_create, with a sufficient stack.
    int create_thread "zc_create_thread"(pthread_t*, void* (*)(void*) noexcept nogil, void*) noexcept

    int SEND_FLAGS "ZC_SEND_FLAGS"                      # with these, after ``forbid_sigpipe``, a send raises no signal
    void forbid_sigpipe "zc_forbid_sigpipe"(int fd) noexcept

    void trim_heap "zc_trim_heap"() noexcept            # glibc keeps freed memory until it is called
    int MADV_DONTDUMP "ZC_MADV_DONTDUMP"
    int MADV_DONTFORK "ZC_MADV_DONTFORK"
    int MADV_DOFORK "ZC_MADV_DOFORK"
    int MADV_REMOVE "ZC_MADV_REMOVE"
    int MADV_POPULATE_WRITE "ZC_MADV_POPULATE_WRITE"
    int fallocate "zc_fallocate"(int fd, int64_t start, int64_t length) noexcept
    bint move_pages "zc_move_pages"(void* at, size_t length, void* to) noexcept     # they replace what is mapped there
    # Sets or tests a lock of the open file description. Returns the resulting type, or -1.
    int lock_range "zc_lock_range"(int fd, bint is_test, short type, int64_t start, int64_t length) noexcept
    enum: F_RDLCK, F_WRLCK, F_UNLCK
