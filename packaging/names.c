/* Restrict host lookups to /etc/hosts and DNS, which are built into a static glibc. */
#include <nss.h>

__attribute__((constructor)) static void look_up_names(void) { __nss_configure_lookup("hosts", "files dns"); }
