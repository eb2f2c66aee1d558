/* Writes one array in the usual ways of MPI-IO, parallel HDF5 and PnetCDF, without hints, and prints "FILE: right" or "FILE: wrong" for each.
 *
 *   mpi-job write DIRECTORY ROUNDS    8 ranks write each file, and each then reads all of it
 *   mpi-job verify DIRECTORY ROUNDS   any number of ranks only read
 *
 * Rank r owns the rows r, r + 8 and so on. A row is no multiple of a page, so neighbours share pages. */
#include <hdf5.h>
#include <mpi.h>
#include <pnetcdf.h>
#include <stdio.h>
#include <stdlib.h>
#include <string.h>
#include <unistd.h>

enum { RANKS = 8, OWN_ROWS = 4, ROWS = RANKS * OWN_ROWS, COLUMNS = 2938, ROW_BYTES = COLUMNS * sizeof(int), CHUNK_ROWS = 8, FILL = -7 };

static int rank, own[OWN_ROWS][COLUMNS], whole[ROWS][COLUMNS];
static char path[4096];

enum { IDLE_MICROSECONDS = 1000 };

/* Replaces the C library's function. A waiting rank calls it in a loop, and would otherwise take the cores from the mounts. */
int sched_yield(void) { return usleep(IDLE_MICROSECONDS); }

static void fail(const char *call, long result) {
  fprintf(stderr, "%s, rank %d: %s returned %ld\n", path, rank, call, result);
  MPI_Abort(MPI_COMM_WORLD, 1);
}

/* MPI and PnetCDF succeed with 0. HDF5 fails with a negative value. */
#define ZERO(call) ({ int result = (call); if (result != 0) fail(#call, result); })
#define H5(call) ({ hid_t result = (call); if (result < 0) fail(#call, result); result; })

static int value_at(int file, int row, int column) { return (file * ROWS + row) * COLUMNS + column + 1; }

/* ---- MPI-IO ---- */

enum { OVER_FILL, VIEW, VIEW_COLLECTIVE, ATOMIC, SHARED_POINTER };

static void write_through_view(MPI_File file, int is_collective) {
  MPI_Datatype rows;
  MPI_Type_vector(OWN_ROWS, COLUMNS, RANKS * COLUMNS, MPI_INT, &rows);
  MPI_Type_commit(&rows);
  ZERO(MPI_File_set_view(file, rank * ROW_BYTES, MPI_INT, rows, "native", MPI_INFO_NULL));
  ZERO((is_collective ? MPI_File_write_all : MPI_File_write)(file, own, OWN_ROWS * COLUMNS, MPI_INT, MPI_STATUS_IGNORE));
  MPI_Type_free(&rows);
}

static void write_raw(int way) {
  MPI_File file;
  ZERO(MPI_File_open(MPI_COMM_WORLD, path, MPI_MODE_CREATE | MPI_MODE_RDWR, MPI_INFO_NULL, &file));
  if (way == ATOMIC) ZERO(MPI_File_set_atomicity(file, 1));
  if (way == OVER_FILL || way == ATOMIC) {
    memset(whole, FILL, sizeof whole);
    if (rank == 0) ZERO(MPI_File_write_at(file, 0, whole, ROWS * COLUMNS, MPI_INT, MPI_STATUS_IGNORE));
    MPI_Barrier(MPI_COMM_WORLD);
    for (int i = 0; i < OWN_ROWS; i++) ZERO(MPI_File_write_at(file, (i * RANKS + rank) * ROW_BYTES, own[i], COLUMNS, MPI_INT, MPI_STATUS_IGNORE));
  } else if (way == SHARED_POINTER) {
    for (int i = 0; i < OWN_ROWS; i++) ZERO(MPI_File_write_ordered(file, own[i], COLUMNS, MPI_INT, MPI_STATUS_IGNORE));
  } else {
    write_through_view(file, way == VIEW_COLLECTIVE);
  }
  ZERO(MPI_File_close(&file));
}

static void read_raw(void) {
  MPI_File file;
  ZERO(MPI_File_open(MPI_COMM_WORLD, path, MPI_MODE_RDONLY, MPI_INFO_NULL, &file));
  ZERO(MPI_File_read_at(file, 0, whole, ROWS * COLUMNS, MPI_INT, MPI_STATUS_IGNORE));
  ZERO(MPI_File_close(&file));
}

/* ---- HDF5 ---- */

enum { CHUNKED, FILL_VALUE, COMPRESSED_COLLECTIVE };

static hid_t open_hdf5(int creates) {
  hid_t access = H5(H5Pcreate(H5P_FILE_ACCESS));
  H5(H5Pset_fapl_mpio(access, MPI_COMM_WORLD, MPI_INFO_NULL));
  hid_t file = H5(creates ? H5Fcreate(path, H5F_ACC_TRUNC, H5P_DEFAULT, access) : H5Fopen(path, H5F_ACC_RDONLY, access));
  H5(H5Pclose(access));
  return file;
}

static void write_hdf5(int way) {
  hid_t file = open_hdf5(1), layout = H5(H5Pcreate(H5P_DATASET_CREATE)), transfer = H5(H5Pcreate(H5P_DATASET_XFER));
  if (way == FILL_VALUE) H5(H5Pset_fill_value(layout, H5T_NATIVE_INT, &(int){FILL}));
  else H5(H5Pset_chunk(layout, 2, (hsize_t[]){CHUNK_ROWS, COLUMNS}));
  if (way == COMPRESSED_COLLECTIVE) {
    H5(H5Pset_deflate(layout, 1));
    H5(H5Pset_dxpl_mpio(transfer, H5FD_MPIO_COLLECTIVE));
  }
  hsize_t own_shape[] = {OWN_ROWS, COLUMNS};
  hid_t stored = H5(H5Screate_simple(2, (hsize_t[]){ROWS, COLUMNS}, NULL)), memory = H5(H5Screate_simple(2, own_shape, NULL));
  hid_t dataset = H5(H5Dcreate2(file, "array", H5T_NATIVE_INT, stored, H5P_DEFAULT, layout, H5P_DEFAULT));
  H5(H5Sselect_hyperslab(stored, H5S_SELECT_SET, (hsize_t[]){rank, 0}, (hsize_t[]){RANKS, 1}, own_shape, NULL));
  H5(H5Dwrite(dataset, H5T_NATIVE_INT, memory, stored, transfer, own));
  H5(H5Dclose(dataset) | H5Sclose(stored) | H5Sclose(memory) | H5Pclose(layout) | H5Pclose(transfer));
  H5(H5Fclose(file));
}

static void read_hdf5(void) {
  hid_t file = open_hdf5(0), dataset = H5(H5Dopen2(file, "array", H5P_DEFAULT));
  H5(H5Dread(dataset, H5T_NATIVE_INT, H5S_ALL, H5S_ALL, H5P_DEFAULT, whole));
  H5(H5Dclose(dataset));
  H5(H5Fclose(file));
}

/* ---- PnetCDF ---- */

enum { FILLED, RECORDS_COLLECTIVE };

static void write_netcdf(int way) {
  int file, dimensions[2], variable;
  ZERO(ncmpi_create(MPI_COMM_WORLD, path, NC_CLOBBER | NC_64BIT_DATA, MPI_INFO_NULL, &file));
  if (way == FILLED) ZERO(ncmpi_set_fill(file, NC_FILL, NULL));
  ZERO(ncmpi_def_dim(file, "row", way == FILLED ? ROWS : NC_UNLIMITED, &dimensions[0]));
  ZERO(ncmpi_def_dim(file, "column", COLUMNS, &dimensions[1]));
  ZERO(ncmpi_def_var(file, "array", NC_INT, 2, dimensions, &variable));
  ZERO(ncmpi_enddef(file));
  /* Orders every rank's fill values before the independent writes. */
  MPI_Barrier(MPI_COMM_WORLD);
  if (way == FILLED) ZERO(ncmpi_begin_indep_data(file));
  for (int i = 0; i < OWN_ROWS; i++) {
    MPI_Offset start[] = {i * RANKS + rank, 0}, count[] = {1, COLUMNS};
    ZERO((way == FILLED ? ncmpi_put_vara_int : ncmpi_put_vara_int_all)(file, variable, start, count, own[i]));
  }
  ZERO(ncmpi_close(file));
}

static void read_netcdf(void) {
  int file, variable;
  ZERO(ncmpi_open(MPI_COMM_WORLD, path, NC_NOWRITE, MPI_INFO_NULL, &file));
  ZERO(ncmpi_inq_varid(file, "array", &variable));
  ZERO(ncmpi_get_vara_int_all(file, variable, (MPI_Offset[]){0, 0}, (MPI_Offset[]){ROWS, COLUMNS}, whole[0]));
  ZERO(ncmpi_close(file));
}

static const struct {
  const char *name;
  void (*write)(int way);
  int way;
  void (*read)(void);
} CASES[] = {
    {"mpiio-over-fill", write_raw, OVER_FILL, read_raw},
    {"mpiio-view", write_raw, VIEW, read_raw},
    {"mpiio-view-collective", write_raw, VIEW_COLLECTIVE, read_raw},
    {"mpiio-atomic", write_raw, ATOMIC, read_raw},
    {"mpiio-shared-pointer", write_raw, SHARED_POINTER, read_raw},
    {"hdf5-chunked", write_hdf5, CHUNKED, read_hdf5},
    {"hdf5-fill-value", write_hdf5, FILL_VALUE, read_hdf5},
    {"hdf5-compressed-collective", write_hdf5, COMPRESSED_COLLECTIVE, read_hdf5},
    {"pnetcdf-filled", write_netcdf, FILLED, read_netcdf},
    {"pnetcdf-records-collective", write_netcdf, RECORDS_COLLECTIVE, read_netcdf},
};
enum { CASE_COUNT = sizeof CASES / sizeof *CASES };

static int is_right_on_all_ranks(int file) {
  int is_right = 1;
  for (int row = 0; row < ROWS; row++)
    for (int column = 0; column < COLUMNS; column++) is_right &= whole[row][column] == value_at(file, row, column);
  MPI_Allreduce(MPI_IN_PLACE, &is_right, 1, MPI_INT, MPI_LAND, MPI_COMM_WORLD);
  return is_right;
}

int main(int argc, char **argv) {
  if (argc != 4) return 2;
  MPI_Init(&argc, &argv);
  MPI_Comm_rank(MPI_COMM_WORLD, &rank);
  for (int file = 0; file < atoi(argv[3]) * CASE_COUNT; file++) {
    int index = file % CASE_COUNT;
    snprintf(path, sizeof path, "%s/%s.%d", argv[2], CASES[index].name, file / CASE_COUNT);
    for (int i = 0; i < OWN_ROWS; i++)
      for (int column = 0; column < COLUMNS; column++) own[i][column] = value_at(file, i * RANKS + rank, column);
    if (strcmp(argv[1], "write") == 0) CASES[index].write(CASES[index].way);
    MPI_Barrier(MPI_COMM_WORLD);
    memset(whole, 0, sizeof whole);
    CASES[index].read();
    int is_right = is_right_on_all_ranks(file);
    if (rank == 0) printf("%s: %s\n", strrchr(path, '/') + 1, is_right ? "right" : "wrong");
  }
  return MPI_Finalize();
}
