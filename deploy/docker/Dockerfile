# Build from the repository root, after stage.sh has filled target/image. See README.md.
FROM scratch
LABEL org.opencontainers.image.title="Quorate" \
      org.opencontainers.image.description="A replicated key-value database compatible with etcd v3"
COPY target/image/root /
COPY --chown=65532:65532 target/image/state /var/lib
# The data is one level below the mount point, whose owner and mode the platform may control.
ENV PATH=/usr/bin QUORATE_DATA_DIR=/var/lib/quorate/data QUORATE_AUTO_COMPACTION_RETENTION=1h
# Numeric, so that Kubernetes can verify runAsNonRoot.
USER 65532:65532
WORKDIR /var/lib/quorate
VOLUME /var/lib/quorate
EXPOSE 2379 2380
HEALTHCHECK --interval=10s --timeout=10s --start-period=1m CMD ["quorate", "endpoint", "health"]
ENTRYPOINT ["quorate"]
CMD ["server", "--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://localhost:2379", \
     "--cors=self", "--host-whitelist=self"]
