# The program and the libraries that it needs, and nothing else: no shell, no package manager. packaging/build lays out root/.
FROM scratch
COPY root/ /
# A copy belongs to root unless the owner is named, and the member could not write there.
COPY --chown=65532:65532 owned/ /
USER 65532:65532
VOLUME /data
EXPOSE 2379 2380
# Unlike an argument, this stays when users give their own arguments or file. It does not apply to the data of an existing volume.
ENV QUORATE_DEFAULT_RETENTION=24h
ENTRYPOINT ["/usr/bin/quorate"]
CMD ["server", "--data-dir=/data", "--listen-client-urls=http://0.0.0.0:2379", "--advertise-client-urls=http://localhost:2379"]
