# Built by docker/build. The build context is the root file system from docker/rootfs.
FROM scratch
ADD rootfs.tar /
# As with the Redis image, anyone on the container's network can connect unless a password is set.
# A TOML file overrides these three values, which node/config/src/cli.rs recognizes.
# TMPDIR is /data so that imports can write temporary files when the root file system is read-only.
ENV CAIRN_DIR=/data CAIRN_BIND="0.0.0.0 -::" CAIRN_HTTP_BIND="0.0.0.0 -::" CAIRN_PROTECTED_MODE=no TMPDIR=/data
VOLUME /data
WORKDIR /data
EXPOSE 6379/tcp 7379/tcp 8379/tcp 16379/udp
HEALTHCHECK --interval=5s --timeout=3s --start-period=30s CMD ["/cairn", "health"]
# Starts as root, then drops privileges to the owner of the data.
ENTRYPOINT ["/entrypoint"]
