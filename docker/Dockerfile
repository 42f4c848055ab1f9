# The image that docker/build makes: its context is the root file system that docker/rootfs writes.
FROM scratch
ADD rootfs.tar /
# Whoever is in the container's network may connect unless there is a password, as with Redis's image.
# What an import holds for its target has no other place either where the root file system is read-only.
ENV CAIRN_DIR=/data CAIRN_BIND="0.0.0.0 -::" CAIRN_HTTP_BIND="0.0.0.0 -::" CAIRN_PROTECTED_MODE=no TMPDIR=/data
VOLUME /data
WORKDIR /data
EXPOSE 6379/tcp 7379/tcp 8379/tcp 16379/udp
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s CMD ["/cairn", "health"]
# It starts as root, and runs the node as the user who owns the data.
ENTRYPOINT ["/entrypoint"]
