# docker build -t oarlock -f deploy/Dockerfile . && docker build -t shop deploy/shop
FROM oarlock
COPY shop.py /
WORKDIR /
ENTRYPOINT ["python", "shop.py"]
